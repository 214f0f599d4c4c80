//! `Serialize` for systems and scenarios. It emits the data of the written file, so the two shapes cannot diverge.

use crate::file::schema::Field;
use crate::{Order, Scenario, System};
use serde::ser::{Error, Serialize, Serializer};
use toml::de::{DeTable, DeValue};

/// Has the tables and keys of [`System::to_toml`]; defaults are omitted.
impl Serialize for System {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serialize_file(&self.to_toml(), serializer)
    }
}

/// Has the tables and keys of [`Scenario::to_toml`]; defaults are omitted.
impl Serialize for Scenario {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serialize_file(&self.to_toml(), serializer)
    }
}

/// `total` or `per-key`.
impl Serialize for Order {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_value().and_then(String::from_value).unwrap_or_default().serialize(serializer)
    }
}

fn serialize_file<S: Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
    let table = DeTable::parse(text).map_err(S::Error::custom)?;
    TomlValue(&DeValue::Table(table.into_inner())).serialize(serializer)
}

/// Unlike `toml::Value`, this keeps integers above `i64::MAX`, which the reader accepts.
struct TomlValue<'t>(&'t DeValue<'t>);

impl Serialize for TomlValue<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            DeValue::Boolean(flag) => serializer.serialize_bool(*flag),
            DeValue::Integer(number) => match number.as_str().parse() {
                Ok(number) => serializer.serialize_u64(number),
                // The writer prints whole floats without a decimal point.
                Err(_) => serializer.serialize_f64(number.as_str().parse().map_err(S::Error::custom)?),
            },
            DeValue::Float(number) => serializer.serialize_f64(number.as_str().parse().map_err(S::Error::custom)?),
            DeValue::String(text) => serializer.serialize_str(text),
            DeValue::Datetime(time) => serializer.collect_str(time),
            DeValue::Array(items) => serializer.collect_seq(items.iter().map(|item| TomlValue(item.get_ref()))),
            DeValue::Table(table) => serializer.collect_map(table.iter().map(|(key, value)| (key.get_ref(), TomlValue(value.get_ref())))),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::membership::{Configuration, Member, Role};
    use crate::{Limits, ReplicaId, Scenario, System};
    use concur_base::Frontier;
    use concur_base::{Epoch, GroupId};
    use serde_json::json;

    #[test]
    fn system_has_the_shape_of_its_file() {
        let system =
            System::from_toml("[timeouts]\nstop = \"2 min\"\n[security.peer]\nauto = true\n[[namespace]]\nname = \"logs\"").unwrap();
        let system = System { limits: Limits { quota_bytes: u64::MAX, ..Limits::default() }, ..system };
        let expected = json!({
            "system": { "decision_making": system.decision_making.0.traits.name },
            "timeouts": { "stop": "120 s" },
            "limits": { "quota_bytes": u64::MAX },
            "security": { "peer": { "auto": true } },
            "namespace": [{ "name": "logs" }],
        });
        assert_eq!(json!(system), expected);
    }

    #[test]
    fn scenario_round_trips_through_serde() {
        let file = "[clients]\ntokyo = 0.25\nireland = 3\n[workload]\nreads = 0.5\n[[failure]]\nlose = \"tokyo\"\n\
                    [[link]]\nbandwidth = \"1 Gbps\"\n[[namespace]]\nname = \"logs\"\n[namespace.workload]\nrate = 10\n";
        let scenario = Scenario::from_toml(file).unwrap();
        assert_eq!(Scenario::from_toml(&toml::to_string(&scenario).unwrap()), Ok(scenario));
    }

    #[test]
    fn ids_are_numbers_and_roles_are_names() {
        let member = Member { id: ReplicaId(2), role: Role::Promised { replaces: None }, ..Member::default() };
        let value = json!(Configuration { epoch: Epoch(7), members: vec![member], ..Configuration::default() });
        assert_eq!(
            json!([value["epoch"], value["members"][0]["id"], value["members"][0]["role"], GroupId(4)]),
            json!([7, 2, "joining", 4])
        );
        let mut frontier = Frontier::slots(Epoch(1), 3);
        frontier.lanes[0].beyond.insert(5);
        assert_eq!(json!(frontier), json!({ "epoch": 1, "lanes": [{ "below": 3, "beyond": [{ "start": 5, "end": 6 }] }] }));
    }
}
