//! `Declaration` is a machine's struct, with the name under which each field is stored.

use syn::ext::IdentExt;
use syn::{Attribute, Data, DeriveInput, Error, Fields, Generics, Ident, LitStr, Path, Result, Type};

pub(crate) struct Declaration {
    pub(crate) name: Ident,
    pub(crate) generics: Generics,
    /// The module that exports the trait.
    pub(crate) module: Path,
    pub(crate) fields: Vec<StateField>,
}

pub(crate) struct StateField {
    pub(crate) name: Ident,
    pub(crate) field_type: Type,
    pub(crate) stored_name: String,
}

impl Declaration {
    pub(crate) fn parse(input: DeriveInput, default_module: Path) -> Result<Self> {
        let Data::Struct(data) = input.data else {
            return Err(Error::new(input.ident.span(), "the state of a machine must be a struct of collections"));
        };

        let module = match parse_option(&input.attrs, "module")? {
            Some(path) => path.parse()?,
            None => default_module,
        };
        let fields = parse_fields(data.fields)?;
        Ok(Self { name: input.ident, generics: input.generics, module, fields })
    }
}

fn parse_fields(fields: Fields) -> Result<Vec<StateField>> {
    let mut parsed: Vec<StateField> = Vec::new();
    for field in fields {
        // Stored positions would swap the data of two fields when those are reordered.
        let Some(name) = field.ident else {
            return Err(Error::new_spanned(field.ty, "a collection is stored under the name of its field: give the fields names"));
        };

        let stored_name = match parse_option(&field.attrs, "name")? {
            Some(literal) => literal.value(),
            None => name.unraw().to_string(),
        };
        if stored_name.is_empty() || stored_name.contains('\0') {
            let message = format!("the stored name of the field `{name}` is empty or contains a zero byte: choose another name");
            return Err(Error::new(name.span(), message));
        }
        if let Some(earlier) = parsed.iter().find(|earlier| earlier.stored_name == stored_name) {
            let message = format!(
                "the fields `{}` and `{name}` would both be stored as `{stored_name}`: give the new one another `#[state(name = \"...\")]`",
                earlier.name
            );
            return Err(Error::new(name.span(), message));
        }

        parsed.push(StateField { name, field_type: field.ty, stored_name });
    }
    Ok(parsed)
}

/// The value of `#[state(KEY = "...")]`, where `key` is the only option that the item accepts.
fn parse_option(attributes: &[Attribute], key: &str) -> Result<Option<LitStr>> {
    let mut value = None;
    for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("state")) {
        attribute.parse_nested_meta(|option| {
            if !option.path.is_ident(key) {
                return Err(option.error(format!("the only option here is `#[state({key} = \"...\")]`")));
            }
            if value.is_some() {
                return Err(option.error(format!("`{key}` is given twice: remove one")));
            }

            value = Some(option.value()?.parse()?);
            Ok(())
        })?;
    }
    Ok(value)
}
