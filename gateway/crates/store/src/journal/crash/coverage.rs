//! Counts the situations that a simulation has reached, so that a test can assert that it covered them all.

macro_rules! counts {
    ($($name:ident),+) => {
        #[derive(Debug, Clone, Copy, Default)]
        pub(super) struct Coverage {
            $(pub(super) $name: u32,)+
        }

        impl Coverage {
            pub(super) fn add(&mut self, other: Self) {
                $(self.$name += other.$name;)+
            }

            /// Returns `true` if every situation has occurred.
            pub(super) fn is_complete(&self) -> bool {
                $(self.$name > 0)&&+
            }
        }
    };
}

counts!(
    crashes,
    recoveries,
    moved,
    recycled,
    files,
    shared,
    short,
    index_reused,
    index_rebuilt,
    index_stale,
    index_loads
);
