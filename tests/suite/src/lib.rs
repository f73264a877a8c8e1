//! Attributes that move a test from `cargo test --workspace` into a named suite. Write one above `#[test]`.
//!
//! The test harness can select tests only by name. So `#[suite::java]` appends `_in_java_suite` to the test's name and
//! marks it as ignored, and `cargo test-java` runs the ignored tests with that suffix. A suite needs no build of its
//! own, and its tests stay beside the others of their feature.

use proc_macro::{Ident, TokenStream, TokenTree};

macro_rules! suites {
    ($($(#[$doc:meta])* $suite:ident,)*) => {$(
        $(#[$doc])*
        #[proc_macro_attribute]
        pub fn $suite(arguments: TokenStream, test: TokenStream) -> TokenStream {
            assert!(arguments.is_empty(), "a suite takes no arguments");
            move_to_suite(test, stringify!($suite))
        }
    )*};
}

suites! {
    /// Marks a slow test whose feature also has a test in the default run.
    long,
    /// Marks a test that needs Java and Maven.
    java,
    /// Marks a test that needs PostgreSQL.
    postgres,
    /// Marks a test that needs Chromium or the identity provider.
    browser,
    /// Marks a test that needs any other program, or both Java and PostgreSQL.
    tools,
    /// Marks a test that mounts a file system or acts for another user.
    root,
    /// Marks a test that needs Patroni and etcd.
    patroni,
    /// Marks a test that needs the last released program in `MQE_RELEASED`, and may need PostgreSQL.
    released,
}

fn move_to_suite(test: TokenStream, suite: &str) -> TokenStream {
    let attribute = format!("#[ignore = \"cargo test-{suite}\"]");
    let mut output: TokenStream = attribute.parse().expect("the attribute is valid Rust");

    let mut follows_fn = false;
    for mut token in test {
        if let TokenTree::Ident(word) = &mut token {
            if follows_fn {
                *word = Ident::new(&format!("{word}_in_{suite}_suite"), word.span());
            }
            follows_fn = word.to_string() == "fn";
        }
        output.extend([token]);
    }
    output
}
