//! Every protocol of the registry passes the same conformance suite as protocols outside it. The ordinary tests run a sample of its seeds
//! and schedules, and a long check runs its default counts.

macro_rules! check_protocols {
    ($($folder:ident::$protocol:ident),+) => {
        $(mod $folder {
            use concur_decision::$folder::$protocol;
            use concur_simulator::examination::ConformanceSuite;

            concur_simulator::check_strategy!($protocol, seeds = 4, schedules = 200);

            #[test]
            #[ignore = "cargo xtask full matrix"]
            fn matrix_of_default_seeds_and_schedules_passes() {
                let suite = ConformanceSuite::<$protocol>::new(env!("CARGO_PKG_NAME"), module_path!());
                suite.adversarial_schedules();
                suite.invariants();
            }
        })+
    };
}

concur_decision::each_protocol!(check_protocols);
