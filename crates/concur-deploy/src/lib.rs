//! The files of a protected cluster: its certificates, a bundle for each node, and a client profile.
