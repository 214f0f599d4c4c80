//! The generated code, and the errors of declarations. `concur-typed` runs derived machines.

use proc_macro2::TokenStream;
use quote::quote;
use syn::parse_quote;

#[track_caller]
fn assert_generates(input: TokenStream, expected: &str) {
    let output = super::derive(input, parse_quote!(::concur::typed)).to_string();
    assert!(output.replace(' ', "").contains(&expected.replace(' ', "")), "{output}");
}

#[test]
fn field_is_stored_under_its_name_or_its_attribute() {
    assert_generates(quote! { struct Shop { seats: Seats } }, r#"(&mut self.seats), "seats""#);
    assert_generates(quote! { struct Shop { r#type: Seats } }, r#"(&mut self.r#type), "type""#);
    assert_generates(quote! { struct Shop { #[state(name = "seats")] places: Seats } }, r#"(&mut self.places), "seats""#);
}

#[test]
fn refusal_names_the_field_and_the_remedy() {
    assert_generates(quote! { struct Shop { sales: u64 } }, "the field `sales` would not be replicated");
    assert_generates(quote! { struct Shop { sales: u64 } }, "a `Map<(), T>` holds a single value");
}

#[test]
fn module_of_a_renamed_dependency_can_be_given() {
    assert_generates(quote! { #[state(module = "consensus::typed")] struct Shop; }, "impl consensus::typed::MachineState for Shop");
}

#[test]
fn only_generic_fields_become_bounds() {
    let input = quote! { struct Shop<T> where T: Copy { seats: Map<u8, (T, u8)>, sales: u64 } };
    assert_generates(input, "where T: Copy, Map<u8, (T, u8)>: ::concur::typed::StateField, {");
}

#[test]
fn ambiguous_declarations_are_refused() {
    let cases = [
        (quote! { enum Shop {} }, "must be a struct"),
        (quote! { struct Shop(Seats); }, "give the fields names"),
        (quote! { struct Shop { seats: A, #[state(name = "seats")] places: B } }, "`seats` and `places` would both be stored"),
        (quote! { struct Shop { #[state(name = "")] seats: A } }, "the field `seats` is empty"),
        (quote! { struct Shop { #[state(name = "a", name = "b")] seats: A } }, "given twice"),
        (quote! { struct Shop { #[state(skip)] sales: u64 } }, "the only option here"),
    ];
    for (input, message) in cases {
        assert_generates(input, message);
    }
}
