//! Counts the situations that a simulation has reached, because what never happened was not tested.

macro_rules! counts {
    ($($name:ident),+) => {
        #[derive(Debug, Clone, Copy, Default)]
        pub(super) struct Seen {
            $(pub(super) $name: u32,)+
        }

        impl Seen {
            pub(super) fn add(&mut self, other: Self) {
                $(self.$name += other.$name;)+
            }

            /// Whether each of them has happened.
            pub(super) fn is_everything(&self) -> bool {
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
    short,
    index_reused,
    index_rebuilt,
    index_stale,
    index_loads
);
