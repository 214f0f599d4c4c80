//! The derive macro that declares the state of a typed machine.
//!
//! This crate is internal: use `concur::typed::MachineState` or `concur_client::typed::MachineState`. Generated code can name only the
//! crates on which the application depends, so each of the two re-exports a macro of its own under that name.

mod declaration;
mod expansion;
#[cfg(test)]
mod tests;

use declaration::Declaration;
use proc_macro::TokenStream;
use syn::{DeriveInput, Path, parse_quote};

/// Implements the trait `MachineState` for a struct whose fields are all replicated collections. The trait describes the attributes.
#[proc_macro_derive(ConcurMachineState, attributes(state))]
pub fn derive_for_concur(input: TokenStream) -> TokenStream {
    derive(input.into(), parse_quote!(::concur::typed)).into()
}

/// Implements the trait `MachineState` for a struct whose fields are all replicated collections. The trait describes the attributes.
#[proc_macro_derive(ClientMachineState, attributes(state))]
pub fn derive_for_client(input: TokenStream) -> TokenStream {
    derive(input.into(), parse_quote!(::concur_client::typed)).into()
}

/// Returns the implementation, or a compile error. `default_module` is the module that exports the trait.
fn derive(input: proc_macro2::TokenStream, default_module: Path) -> proc_macro2::TokenStream {
    let declaration = syn::parse2::<DeriveInput>(input).and_then(|input| Declaration::parse(input, default_module));
    match declaration {
        Ok(declaration) => expansion::expand(&declaration),
        Err(error) => error.into_compile_error(),
    }
}
