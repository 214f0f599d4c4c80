//! `JsonRoutes` translates a machine's requests from JSON, and its responses to JSON.
//!
//! A request is decoded into the machine's own type, and encoded by the functions that a Rust client uses. The log, the versions and the
//! permissions therefore cannot tell the two clients apart.

mod fields;

use crate::encoding::{Encoded, Rejection, decode};
use crate::events::{Cursor, EventPage};
use crate::lossy_option::has_lossy_option;
use crate::machine::Machine;
use crate::monitor::catch_panic;
use crate::requests::{CollectionQuery, encode_command, encode_query};
use bytes::Bytes;
use fields::Fields;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::marker::PhantomData;

/// The deepest nesting of a request. It is below the depth at which a machine rejects a request as malformed.
const DEPTH_MAX: usize = 60;
/// The most characters that an error quotes, because a decoder's message may contain a whole string of the request.
const MESSAGE_CHARS_MAX: usize = 400;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The JSON object for a machine's result, or the one for its rejection.
type Translation = Result<String, String>;
type EventTranslator = fn(&Encoded) -> Result<String, String>;

/// The routes through which any language can call the machine `M`: its commands, its queries, and the events that you list.
///
/// Values have the form that `serde_json` gives their types. Pass the routes to `Builder::machine_with_json`, at every member.
pub struct JsonRoutes<M> {
    events: BTreeMap<&'static str, EventTranslator>,
    machine: PhantomData<fn() -> M>,
}

#[derive(Serialize, Deserialize)]
struct EventsRequest {
    name: String,
    cursor: Option<JsonCursor>,
}

/// A page's cursor is text, because JavaScript would round its numbers. A machine's own answers have the fields.
#[derive(Serialize, Deserialize)]
#[serde(untagged, expecting = "expected the cursor of an earlier response")]
enum JsonCursor {
    Text(String),
    Fields(Cursor),
}

impl<M: Machine> JsonRoutes<M> {
    /// The routes for commands and queries.
    pub fn new() -> Self {
        Self { events: BTreeMap::new(), machine: PhantomData }
    }

    /// Adds the [`Events<E>`](crate::Events) with this name.
    #[must_use]
    pub fn events<E: Serialize + DeserializeOwned>(mut self, name: &'static str) -> Self {
        self.events.insert(name, |event| to_json(&event.try_decode::<E>()?));
        self
    }
}

/// The frontend's side. An error is a message for the client.
#[doc(hidden)]
impl<M: Machine> JsonRoutes<M> {
    pub fn encode_command(&self, json: &[u8]) -> Result<Bytes, String> {
        contain_faults(|| Ok(encode_command::<M>(&parse_request(json)?)))
    }

    pub fn encode_query(&self, json: &[u8]) -> Result<Bytes, String> {
        contain_faults(|| Ok(encode_query::<M>(&parse_request(json)?)))
    }

    pub fn encode_events_query(&self, json: &[u8]) -> Result<Bytes, String> {
        contain_faults(|| {
            let EventsRequest { name, cursor } = parse_request(json)?;
            self.event_translator(&name)?;
            let cursor = cursor.map(JsonCursor::into_cursor).transpose()?;
            Ok(CollectionQuery::Events(name, cursor).to_query())
        })
    }

    pub fn translate_reply(&self, reply: &[u8]) -> Result<Translation, String> {
        translate(reply, |reply: M::Reply| Ok(format!(r#"{{"reply":{}}}"#, to_json(&reply)?)))
    }

    pub fn translate_answer(&self, answer: &[u8]) -> Result<Translation, String> {
        translate(answer, |answer: M::Answer| Ok(format!(r#"{{"answer":{}}}"#, to_json(&answer)?)))
    }

    /// The page ends before an event that has no JSON form. Only a page that begins with one fails, so the caller loses no other.
    pub fn translate_events(&self, query: &[u8], answer: &[u8]) -> Result<Translation, String> {
        let Some(CollectionQuery::Events(name, _)) = CollectionQuery::parse(query) else { return Err("it is no query of events".into()) };
        let translate_event = self.event_translator(&name)?;

        translate(answer, |EventPage { mut cursor, events }| {
            let mut texts = Vec::new();
            for event in &events {
                match translate_event(event) {
                    Ok(text) => texts.push(text),
                    Err(error) if texts.is_empty() => return Err(format!("the event with the sequence {}: {error}", cursor.sequence)),
                    Err(_) => break,
                }
                cursor.sequence += 1;
            }
            Ok(format!(r#"{{"events":[{}],"cursor":{}}}"#, texts.join(","), to_json(&JsonCursor::text_of(cursor))?))
        })
    }

    fn event_translator(&self, name: &str) -> Result<EventTranslator, String> {
        let unknown_name =
            || format!("the machine's JSON routes have the events {:?}, but not {name:?}", Vec::from_iter(self.events.keys()));
        self.events.get(name).copied().ok_or_else(unknown_name)
    }
}

impl<M: Machine> Default for JsonRoutes<M> {
    fn default() -> Self {
        Self::new()
    }
}

impl<M> Clone for JsonRoutes<M> {
    fn clone(&self) -> Self {
        Self { events: self.events.clone(), machine: PhantomData }
    }
}

impl<M> std::fmt::Debug for JsonRoutes<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JsonRoutes").field("events", &self.events.keys()).finish()
    }
}

impl JsonCursor {
    fn text_of(Cursor { group, history, sequence }: Cursor) -> Self {
        Self::Text(format!("{group}.{history}.{sequence}"))
    }

    fn into_cursor(self) -> Result<Cursor, String> {
        let text = match self {
            Self::Text(text) => text,
            Self::Fields(cursor) => return Ok(cursor),
        };
        let numbers = Vec::from_iter(text.splitn(3, '.').map(|number| number.parse().ok()));
        match numbers[..] {
            [Some(group), Some(history), Some(sequence)] => Ok(Cursor { group, history, sequence }),
            _ => Err("the cursor is damaged: send it back unmodified".into()),
        }
    }
}

/// Parses a request. An empty body is `null`, the form of `()`.
fn parse_request<T: Serialize + DeserializeOwned>(json: &[u8]) -> Result<T, String> {
    let json = json.strip_prefix(BYTE_ORDER_MARK).unwrap_or(json).trim_ascii();
    let json = if json.is_empty() { b"null".as_slice() } else { json };

    let given_fields = Fields::scan(json, DEPTH_MAX)?;
    let request: T = serde_json::from_slice(json).map_err(|error| format!("cannot decode the request: {error}"))?;
    if has_lossy_option(&request) {
        return Err(Rejection::LossyOption.to_string());
    }

    // Serde ignores unknown fields. An older member would then log a newer command without its new field, and so evade its version.
    let kept_json = to_json(&request)?;
    given_fields.check_known::<T>(&Fields::scan(kept_json.as_bytes(), usize::MAX)?)?;
    Ok(request)
}

fn translate<T: DeserializeOwned>(response: &[u8], to_object: impl FnOnce(T) -> Result<String, String>) -> Result<Translation, String> {
    contain_faults(|| match decode::<Result<T, Rejection>>(response)? {
        Ok(value) => Ok(Ok(to_object(value)?)),
        Err(rejection) => {
            let message = to_json(&rejection.to_string())?;
            Ok(Err(format!(r#"{{"rejection":{},"message":{message}}}"#, to_json(&rejection)?)))
        }
    })
}

fn to_json(value: &impl Serialize) -> Result<String, String> {
    serde_json::to_string(value).map_err(|error| format!("the value has no JSON form: {error}"))
}

/// Runs the application's `Serialize`, `Deserialize` or `introduced_in`, and shortens its error.
fn contain_faults<T>(run: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    let result = catch_panic(run).unwrap_or_else(|_| Err("the machine's code has panicked: see the member's standard error".into()));
    result.map_err(|message| match message.char_indices().nth(MESSAGE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &message[..end]),
        None => message,
    })
}
