//! Integration tests of the native client, against clusters in this process.

mod admin;
mod auth;
mod backup_job;
mod bad_endpoints;
mod builder;
mod cache;
mod cluster;
mod conflicting_metadata;
mod embedded;
mod functions;
mod in_process_queries;
mod json_routes;
mod member_clients;
mod nearest;
mod outcomes;
mod pipeline;
mod read_levels;
mod receipts;
mod recipes;
mod retries;
mod store_client;
mod tree;
mod typed_services;
mod undecodable_commands;
mod undecodable_values;
mod users;
