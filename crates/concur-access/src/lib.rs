//! Logins and authorisation for every kind of namespace. `concur-kv-grpc` compiles the modules, because they use its statuses.
