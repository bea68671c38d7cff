//! The macros that define layouts.
//!
//! They name every field and variant of the model. So one that is added there does not compile until it has a place here.
//!
//! A type `Tags` must be in scope, one for each crate, with the constant `RANGE` of the numbers that the crate may use. A
//! tag outside of it, or a second use of a tag, does not compile.

use std::ops::Range;

use crate::{FIRST_CLUSTER_VERSION, StoredForm};

/// Implemented by `Tags` for each tag, so that the compiler finds a second use.
pub trait UniqueTag<const TAG: u32> {}

/// Fails the build if a tag could collide with one of another crate.
pub const fn check_tag_range(range: &Range<u32>, mut tags: &[u32]) {
    while let [tag, rest @ ..] = tags {
        assert!(range.start <= *tag && *tag < range.end, "a tag is outside of Tags::RANGE");
        tags = rest;
    }
}

/// The cluster version that an extension needs. At its default it is not stored, and needs none.
pub fn extension_version<F: StoredForm<M>, M: Default + PartialEq>(value: &M, since: u32) -> u32 {
    if *value == M::default() { FIRST_CLUSTER_VERSION } else { F::required_version(value).max(since) }
}

#[doc(hidden)]
#[macro_export]
macro_rules! claim_tags {
    ($($tag:literal,)*) => {
        const _: () = $crate::check_tag_range(&Tags::RANGE, &[$($tag),*]);
        $(impl $crate::UniqueTag<$tag> for Tags {})*
    };
}

/// Declares types that are their own layout. They can never gain a field.
#[macro_export]
macro_rules! stored_as_is {
    ($($leaf:ty),* $(,)?) => {$(
        impl $crate::StoredForm<$leaf> for $leaf {
            fn to_stored(model: $leaf, _: &mut $crate::ExtensionWriter) -> Self { model }
            fn into_model(self, _: &mut $crate::ExtensionReader) -> $leaf { self }
            fn required_version(_: &$leaf) -> u32 { $crate::FIRST_CLUSTER_VERSION }
        }
    )*};
}

/// Defines the layouts of structs of the model.
///
/// ```text
/// Vm = model::Vm {
///     meta: Meta, spec: VmSpec;                            // frozen
///     #[tag(1002, since = 3)] migration: Option<Migration>, // extensions, after the semicolon
/// }
/// ```
///
/// `#[omit(field)]` before the name leaves a field out of the layout. It is read as its default.
#[macro_export]
macro_rules! stored_struct {
    ($($(#[omit($($omitted:ident),*)])? $name:ident = $model:path {
        $($field:ident: $form:ty),* $(,)?
        $(; $(#[tag($tag:literal, since = $since:literal)] $added:ident: $added_form:ty),* $(,)?)?
    })*) => {$(
        #[derive(Debug, serde::Serialize, serde::Deserialize)]
        #[allow(unreachable_pub, reason = "only the shared layouts are used by other crates")]
        pub struct $name { $(pub $field: $form),* }

        $crate::claim_tags!($($($tag,)*)?);

        #[allow(clippy::default_trait_access, reason = "the type of an omitted field is not named")]
        impl $crate::StoredForm<$model> for $name {
            fn to_stored(model: $model, extensions: &mut $crate::ExtensionWriter) -> Self {
                let $model { $($field,)* $($($added,)*)? $($($omitted: _,)*)? } = model;
                $($(extensions.put::<$added_form, _>($tag, $added);)*)?
                Self { $($field: $crate::StoredForm::to_stored($field, extensions)),* }
            }

            fn into_model(self, extensions: &mut $crate::ExtensionReader) -> $model {
                let Self { $($field),* } = self;
                $model {
                    $($($added: extensions.take::<$added_form, _>($tag),)*)?
                    $($field: $crate::StoredForm::into_model($field, extensions),)*
                    $($($omitted: Default::default(),)*)?
                }
            }

            fn required_version(model: &$model) -> u32 {
                let $model { $($field,)* $($($added,)*)? .. } = model;
                $crate::FIRST_CLUSTER_VERSION
                    $(.max(<$form as $crate::StoredForm<_>>::required_version($field)))*
                    $($(.max($crate::extension_version::<$added_form, _>($added, $since)))*)?
            }
        }
    )*};
}

/// Defines the layouts of enums of the model. A variant is stored as its position, so new ones are appended, with
/// `#[since(VERSION)]`. Variants with named fields take extensions like [`stored_struct`].
#[macro_export]
macro_rules! stored_enum {
    ($($name:ident = $model:path { $(
        $(#[since($variant_since:literal)])? $variant:ident
        $(($($part:ident: $part_form:ty),*))?
        $({
            $($field:ident: $form:ty),* $(,)?
            $(; $(#[tag($tag:literal, since = $since:literal)] $added:ident: $added_form:ty),* $(,)?)?
        })?
    ),* $(,)? })*) => {$(
        #[derive(Debug, serde::Serialize, serde::Deserialize)]
        #[allow(unreachable_pub, reason = "only the shared layouts are used by other crates")]
        pub enum $name { $($variant $(($($part_form),*))? $({ $($field: $form),* })?),* }

        $crate::claim_tags!($($($($($tag,)*)?)?)*);

        #[allow(unused_variables, clippy::match_same_arms, reason = "many variants have no fields")]
        impl $crate::StoredForm<$model> for $name {
            fn to_stored(model: $model, extensions: &mut $crate::ExtensionWriter) -> Self {
                use $model as Model;
                match model {$(
                    Model::$variant $(($($part),*))? $({ $($field,)* $($($added,)*)? })? => {
                        $($($(extensions.put::<$added_form, _>($tag, $added);)*)?)?
                        Self::$variant
                            $(($($crate::StoredForm::to_stored($part, extensions)),*))?
                            $({ $($field: $crate::StoredForm::to_stored($field, extensions)),* })?
                    }
                )*}
            }

            fn into_model(self, extensions: &mut $crate::ExtensionReader) -> $model {
                use $model as Model;
                match self {$(
                    Self::$variant $(($($part),*))? $({ $($field),* })? => Model::$variant
                        $(($($crate::StoredForm::into_model($part, extensions)),*))?
                        $({
                            $($($added: extensions.take::<$added_form, _>($tag),)*)?
                            $($field: $crate::StoredForm::into_model($field, extensions),)*
                        })?,
                )*}
            }

            fn required_version(model: &$model) -> u32 {
                use $model as Model;
                match model {$(
                    Model::$variant $(($($part),*))? $({ $($field,)* $($($added,)*)? })? => $crate::FIRST_CLUSTER_VERSION
                        $(.max($variant_since))?
                        $($(.max(<$part_form as $crate::StoredForm<_>>::required_version($part)))*)?
                        $(
                            $(.max(<$form as $crate::StoredForm<_>>::required_version($field)))*
                            $($(.max($crate::extension_version::<$added_form, _>($added, $since)))*)?
                        )?,
                )*}
            }
        }
    )*};
}
