//! `TypedJsonCodec` offers a typed machine's `JsonRoutes` to the frontends.

use bytes::Bytes;
use concur_node::{JsonCall, JsonCodec, JsonReply};
use concur_typed::{JsonRoutes, Machine};

pub(super) struct TypedJsonCodec<M>(pub(super) JsonRoutes<M>);

impl<M: Machine> JsonCodec for TypedJsonCodec<M> {
    fn encode_request(&self, call: JsonCall, json: &[u8]) -> Result<Bytes, String> {
        match call {
            JsonCall::Command => self.0.encode_command(json),
            JsonCall::Query => self.0.encode_query(json),
            JsonCall::Events => self.0.encode_events_query(json),
        }
    }

    fn decode_reply(&self, call: JsonCall, request: &[u8], reply: &[u8]) -> Result<JsonReply, String> {
        let translation = match call {
            JsonCall::Command => self.0.translate_reply(reply),
            JsonCall::Query => self.0.translate_answer(reply),
            JsonCall::Events => self.0.translate_events(request, reply),
        };
        Ok(translation?.map_or_else(JsonReply::Rejected, JsonReply::Served))
    }
}
