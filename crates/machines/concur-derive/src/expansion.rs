//! Generates the implementation of `MachineState`.
//!
//! A macro sees only how a type is spelled, so the compiler decides whether a field is a collection. Aliases therefore work.

use crate::declaration::{Declaration, StateField};
use proc_macro2::{TokenStream, TokenTree};
use quote::{ToTokens, quote, quote_spanned};
use syn::{Generics, Path};

pub(crate) fn expand(declaration: &Declaration) -> TokenStream {
    let Declaration { name, generics, module, fields } = declaration;
    let (impl_generics, type_generics, where_clause) = generics.split_for_impl();

    let declared_bounds = where_clause.into_iter().flat_map(|clause| &clause.predicates);
    let field_types = fields.iter().map(|field| &field.field_type);
    let generic_types = field_types.filter(|field_type| mentions_type_parameter(field_type.to_token_stream(), generics));
    let listings = fields.iter().map(|field| list_field(field, module));

    quote! {
        #[automatically_derived]
        impl #impl_generics #module::MachineState for #name #type_generics
        where
            #(#declared_bounds,)*
            #(#generic_types: #module::StateField,)*
        {
            fn list_fields(&mut self, __maps: &mut #module::Maps<'_>) {
                #(#listings)*
            }
        }
    }
}

/// Lists one field through a trait of its own, so that the compiler's error can name the field.
fn list_field(field: &StateField, module: &Path) -> TokenStream {
    let StateField { name, stored_name, .. } = field;
    let message = format!("the field `{name}` would not be replicated");

    let field_reference = quote!(&mut self.#name);
    let checked_field = quote_spanned!(name.span()=> <_ as __Replicated>::as_field(#field_reference));
    quote! {
        {
            #[diagnostic::on_unimplemented(
                message = #message,
                label = "`{Self}` is not a collection that members can store",
                note = "make it a `Map`, `Timers`, `Events` or `Outbox`; a `Map<(), T>` holds a single value, and a `const` a fixed one",
                note = "stored keys and values must implement `Serialize` and `Deserialize`, and a map's keys also `Ord` and `Clone`"
            )]
            trait __Replicated {
                fn as_field(&mut self) -> &mut dyn #module::StateField;
            }

            #[diagnostic::do_not_recommend]
            impl<__Field: #module::StateField> __Replicated for __Field {
                fn as_field(&mut self) -> &mut dyn #module::StateField {
                    self
                }
            }

            #module::StateField::list_as(#checked_field, #stored_name, __maps);
        }
    }
}

fn mentions_type_parameter(tokens: TokenStream, generics: &Generics) -> bool {
    tokens.into_iter().any(|token| match token {
        TokenTree::Ident(name) => generics.type_params().any(|parameter| parameter.ident == name),
        TokenTree::Group(group) => mentions_type_parameter(group.stream(), generics),
        TokenTree::Punct(_) | TokenTree::Literal(_) => false,
    })
}
