//! Viewstamped Replication passes the conformance suite.

use concur_example_viewstamped::Viewstamped;

concur_sim::check_strategy!(Viewstamped);
