//! One `#[test]` per law.
//!
//! Each suite has one list of its laws, from which both the tests and [`Suite::laws`](super::Suite::laws) are made.

/// Generates one `#[test]` per law of a [`StorageEngine`](d_engine_core::StorageEngine). The tests are in the module
/// `storage_engine_laws`, unless the first argument names another. Each test evaluates the builder expression separately.
///
/// With a third argument, `except { law: "reason", … }`, a test [passes only if its law holds](crate#laws-that-were-not-checked).
#[macro_export]
macro_rules! storage_engine_tests {
    ($builder:expr) => {
        $crate::storage_engine_tests!(storage_engine_laws, $builder);
    };
    ($module:ident, $builder:expr) => {
        $crate::__storage_engine_laws! { __tests {
            ($) $module, $crate::storage_engine_test::StorageEngineTestSuite, $builder, check_law {}
        } }
    };
    ($module:ident, $builder:expr, except $except:tt) => {
        $crate::__storage_engine_laws! { __tests {
            ($) $module, $crate::storage_engine_test::StorageEngineTestSuite, $builder, check_law_strictly $except
        } }
    };
}

/// Generates one `#[test]` per law of a [`KvStore`](d_engine_core::KvStore). The tests are in the module `kv_store_laws`, unless
/// the first argument names another. Each test evaluates the builder expression separately.
///
/// With a third argument, `except { law: "reason", … }`, a test [passes only if its law holds](crate#laws-that-were-not-checked).
#[macro_export]
macro_rules! kv_store_tests {
    ($builder:expr) => {
        $crate::kv_store_tests!(kv_store_laws, $builder);
    };
    ($module:ident, $builder:expr) => {
        $crate::__kv_store_laws! { __tests {
            ($) $module, $crate::kv_store_test::KvStoreTestSuite, $builder, check_law {}
        } }
    };
    ($module:ident, $builder:expr, except $except:tt) => {
        $crate::__kv_store_laws! { __tests {
            ($) $module, $crate::kv_store_test::KvStoreTestSuite, $builder, check_law_strictly $except
        } }
    };
}

/// Generates one `#[test]` per law of a [`StateMachine`](d_engine_core::StateMachine). The tests are in the module
/// `state_machine_laws`, unless the first argument names another. Each test evaluates the builder expression separately.
///
/// With a third argument, `except { law: "reason", … }`, a test [passes only if its law holds](crate#laws-that-were-not-checked).
#[macro_export]
macro_rules! state_machine_tests {
    ($builder:expr) => {
        $crate::state_machine_tests!(state_machine_laws, $builder);
    };
    ($module:ident, $builder:expr) => {
        $crate::__state_machine_laws! { __tests {
            ($) $module, $crate::state_machine_test::StateMachineTestSuite, $builder, check_law {}
        } }
    };
    ($module:ident, $builder:expr, except $except:tt) => {
        $crate::__state_machine_laws! { __tests {
            ($) $module, $crate::state_machine_test::StateMachineTestSuite, $builder, check_law_strictly $except
        } }
    };
}

#[doc(hidden)]
#[macro_export]
macro_rules! __tests {
    (
        // `$d` is a dollar sign, for the inner macro.
        { ($d:tt) $module:ident, $suite:ty, $builder:expr, $check:ident { $($except:ident: $reason:literal),* $(,)? } }
        laws { $($law:ident)* }
        crash_laws { $($crash_law:ident)* }
    ) => {
        #[cfg(test)]
        mod $module {
            #[allow(unused_imports, reason = "the builder expression may name anything of the surrounding module")]
            use super::*;

            const __EXCEPTIONS: &[(&str, &str)] = &[$( (stringify!($except), $reason) ),*];

            // Marks the test of each excepted law as ignored.
            macro_rules! __test_of_law {
                $( ($except $d test:item) => { #[test] #[ignore = $reason] $d test }; )*
                ($d other:ident $d test:item) => { #[test] $d test };
            }

            $(
                __test_of_law! { $law fn $law() {
                    $crate::note_exceptions(module_path!(), __EXCEPTIONS);
                    $crate::$check::<$suite, _>(stringify!($law), module_path!(), || $builder);
                } }
            )*
            $(
                __test_of_law! { $crash_law fn $crash_law() {
                    $crate::note_exceptions(module_path!(), __EXCEPTIONS);
                    $crate::$check::<$suite, _>(stringify!($crash_law), module_path!(), || $builder);
                } }
            )*

            #[test]
            #[ignore = "timed; run with --ignored on an idle machine"]
            fn performance() {
                // Child processes enter here too, so that they need no test of their own, which would count as passed.
                $crate::run_child::<$suite, _>(|| $builder);
                $crate::check_performance::<$suite, _>(|| $builder);
            }
        }
    };
}

/// The laws of a list as values, of the functions in a module.
macro_rules! __laws {
    (
        { $laws:ident }
        laws { $($law:ident)* }
        crash_laws { $($crash_law:ident)* }
    ) => {
        vec![
            $( $crate::suite::Law {
                name: stringify!($law),
                is_isolated: false,
                check: |builder, _| Box::pin($laws::$law(builder)),
            }, )*
            $( $crate::suite::Law {
                name: stringify!($crash_law),
                is_isolated: true,
                check: |builder, child| Box::pin($laws::$crash_law(builder, child)),
            }, )*
        ]
    };
}
pub(crate) use __laws;

/// The methods that all three builder traits have, with the same meaning and defaults.
macro_rules! shared_builder_methods {
    () => {
        /// Returns an independent builder that uses `dir`. The directory is either empty or was used by an earlier builder,
        /// possibly in another process. The crash, corruption and full-disk laws require this method, and are reported as not
        /// checked without it.
        fn at(_dir: &std::path::Path) -> Option<Self>
        where
            Self: Sized,
        {
            None
        }

        /// Returns the hooks for the server that holds the data, if it is [outside the directory](crate#stores-outside-the-directory).
        /// The laws that use them also require `at`.
        fn server_control(&self) -> Option<Box<dyn crate::ServerControl>> {
            None
        }

        /// Returns the options of the backend under test, and their values.
        #[doc(hidden)]
        fn declared_options(&self) -> Option<(&'static [d_engine_core::BackendOption], d_engine_core::BackendOptions)> {
            None
        }

        /// Returns the functions of the backend under test.
        #[doc(hidden)]
        fn backend_under_test(&self) -> Option<crate::backend::UnderTest> {
            None
        }

        /// Returns the names of the laws that the store is known to break, each with an explanation. They are reported as known
        /// failures, never as held, and do not fail the tests. List them in the store's documentation too.
        fn known_failures(&self) -> &'static [(&'static str, &'static str)] {
            &[]
        }

        /// Returns whether the store can always distinguish corruption of its latest writes from a write torn by a crash. Return
        /// false if the store finds the end of its log only by parsing the log itself. The corruption laws then also accept a
        /// state that ends after an earlier group of writes, but no other difference.
        fn tells_torn_tail_from_damage(&self) -> bool {
            true
        }

        /// Returns whether a call that runs out of disk space fails with `NoSpace`, changes nothing and can be retried. Return
        /// false if the store cannot guarantee this. The call may then fail in any way, but the store must be intact after a
        /// reopen.
        fn refuses_cleanly_when_full(&self) -> bool {
            true
        }
    };
}
pub(crate) use shared_builder_methods;
