//! Every protocol of the registry passes the same conformance suite as protocols outside it.

macro_rules! check_protocols {
    ($($folder:ident::$protocol:ident),+) => {
        $(mod $folder {
            concur_sim::check_strategy!(concur_decision::$folder::$protocol);
        })+
    };
}

concur_decision::each_protocol!(check_protocols);
