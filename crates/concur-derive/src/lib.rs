//! The derive macro that declares the state of a typed machine.
