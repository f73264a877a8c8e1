//! Decides which devices a role that is limited to groups may see.

use mqe::DeviceName;
use mqe::area::GroupView;

use crate::core::event_loop::Core;
use crate::schema::Scope;

/// A scope with its groups looked up, or `None` for the whole gateway.
pub(super) struct ScopeView<'a>(Option<Vec<GroupView<'a>>>);

impl Core {
    /// Returns whether a device exists here, and is in a scope.
    pub(crate) fn is_in_scope(&self, scope: &Scope, device: &DeviceName) -> bool {
        self.area.device(device).is_some() && self.scope_view(scope).contains(self, device)
    }

    /// A group that does not exist has no devices. It never widens a scope.
    pub(super) fn scope_view(&self, scope: &Scope) -> ScopeView<'_> {
        ScopeView(
            scope.is_limited().then(|| scope.groups().iter().filter_map(|it| self.area.group(it)).collect()),
        )
    }
}

impl ScopeView<'_> {
    pub(super) fn contains(&self, core: &Core, device: &DeviceName) -> bool {
        self.0.as_ref().is_none_or(|groups| groups.iter().any(|group| core.area.is_member(group, device)))
    }
}
