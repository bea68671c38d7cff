//! Turns the table of kinds into enums with one variant for each row, and into the functions that match on them.

/// The value of an optional column, or the default.
macro_rules! column_or {
    ($default:expr) => {
        $default
    };
    ($default:expr, $column:expr) => {
        $column
    };
}
pub(super) use column_or;

macro_rules! object_kinds {
    (
        with $cluster:ident, $project:ident, $name:ident, $object:ident;
        $($kind:ident $(($subkind:ident: $subkind_type:ty as $subkind_layout:ty = $subkind_of:expr))? = $model:ty {
            name: $kind_name:expr, in_project: $in_project:expr,
            digest: $digest:literal, record: $record:literal, layout: $layout:ty,
            all: $all:expr,
            find: $find:expr,
            insert: $insert:expr,
            $(usage: $usage:expr,)?
            $(sealed: $sealed:expr, redact: $redact:expr,)?
        })*
    ) => {
        use std::sync::Arc;

        use berth_model::{Meta, Name};
        use berth_stored::DecodeError;

        use self::generate::column_or;
        use crate::cluster::Cluster;
        use crate::digest::DigestTag;
        use crate::record::ObjectLayout;

        /// Kind of an object.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum ObjectKind { $($kind $(($subkind_type))?),* }

        berth_stored::stored_enum! { StoredKind = ObjectKind { $($kind $(($subkind: $subkind_layout))?),* } }

        /// An object of any kind, borrowed.
        #[derive(Clone, Copy, Debug)]
        pub(crate) enum ObjectRef<'a> { $($kind(&'a $model)),* }

        /// An object of any kind, as the state hands it out.
        pub(crate) enum SharedObject { $($kind(Arc<$model>)),* }

        impl SharedObject {
            pub(crate) fn to_ref(&self) -> ObjectRef<'_> {
                match self { $(Self::$kind(object) => ObjectRef::$kind(object)),* }
            }
        }

        /// An object of any kind, as a snapshot or the history has it.
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub enum StoredObject { $($kind(Box<$model>)),* }

        /// One object before and after a change. `before` is absent when it was created, `after` when it was removed.
        #[derive(Clone, PartialEq, Debug)]
        pub enum ObjectVersions { $($kind { before: Option<Arc<$model>>, after: Option<Arc<$model>> }),* }

        #[allow(clippy::match_same_arms, reason = "each row has an arm")]
        impl ObjectKind {
            pub fn all() -> Vec<Self> {
                let mut kinds = Vec::new();
                $(kinds.extend(column_or!([Self::$kind] $(, <$subkind_type>::ALL.map(Self::$kind))?));)*
                kinds
            }

            /// Name in output and in queries.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$kind $(($subkind))? => $kind_name),* }
            }

            /// Whether such objects belong to projects. The others belong to the cluster.
            pub const fn is_in_project(self) -> bool {
                match self { $(Self::$kind $(($subkind))? => $in_project),* }
            }

            pub(crate) const fn digest_tag(self) -> DigestTag {
                match self { $(Self::$kind { .. } => DigestTag($digest)),* }
            }

            pub(crate) const fn record_kind(self) -> u16 {
                match self { $(Self::$kind { .. } => $record),* }
            }
        }

        #[allow(unused_variables, clippy::match_same_arms, reason = "most rows leave out the optional columns")]
        impl<'a> ObjectRef<'a> {
            pub(crate) const fn kind(self) -> ObjectKind {
                match self { $(Self::$kind($object) => ObjectKind::$kind $(($subkind_of))?),* }
            }

            pub(crate) const fn meta(self) -> &'a Meta {
                match self { $(Self::$kind(object) => &object.meta),* }
            }

            /// Amounts that it adds to the usage of its project.
            pub(crate) fn usage(self) -> Option<Usage> {
                match self { $(Self::$kind($object) => column_or!(None $(, $usage)?)),* }
            }

            pub(crate) fn sealed_value(self) -> Option<&'a Sealed> {
                match self { $(Self::$kind($object) => column_or!(None $(, $sealed)?)),* }
            }

            /// Lowest cluster version that has all its fields.
            pub(crate) fn required_cluster_version(self) -> u32 {
                match self {
                    $(Self::$kind(object) => <$layout as ObjectLayout<$model>>::required_cluster_version(object)),*
                }
            }

            pub(crate) fn to_stored_object(self) -> StoredObject {
                match self { $(Self::$kind(object) => StoredObject::$kind(Box::new(object.clone()))),* }
            }
        }

        #[allow(unused_variables, clippy::match_same_arms, reason = "most rows have nothing to redact")]
        impl StoredObject {
            pub const fn meta(&self) -> &Meta {
                match self { $(Self::$kind(object) => &object.meta),* }
            }

            pub(crate) const fn meta_mut(&mut self) -> &mut Meta {
                match self { $(Self::$kind(object) => &mut object.meta),* }
            }

            /// Removes all encrypted data.
            pub(crate) fn redact(&mut self) {
                match self { $(Self::$kind($object) => { $($redact;)? })* }
            }

            pub(crate) fn encode(self) -> Vec<u8> {
                match self { $(Self::$kind(object) => <$layout as ObjectLayout<$model>>::encode(*object)),* }
            }

            pub(crate) fn decode(kind: ObjectKind, bytes: &[u8]) -> Result<Self, DecodeError> {
                Ok(match kind {$(
                    ObjectKind::$kind { .. } => Self::$kind(Box::new(<$layout as ObjectLayout<$model>>::decode(bytes)?)),
                )*})
            }
        }

        impl ObjectVersions {
            /// Kind of the object, and its newest metadata.
            pub fn kind_and_meta(&self) -> Option<(ObjectKind, &Meta)> {
                let (before, after) = self.before_and_after();
                after.or(before).map(|object| (object.kind(), object.meta()))
            }

            pub(crate) fn before_and_after(&self) -> (Option<ObjectRef<'_>>, Option<ObjectRef<'_>>) {
                match self {$(
                    Self::$kind { before, after } => {
                        (before.as_deref().map(ObjectRef::$kind), after.as_deref().map(ObjectRef::$kind))
                    }
                )*}
            }
        }

        /// The objects of one row.
        type Objects<'a> = Box<dyn Iterator<Item = SharedObject> + 'a>;

        impl Cluster {
            /// The objects of each row, with their kind of record.
            pub(crate) fn objects_by_record_kind(&self) -> Vec<(u16, Objects<'_>)> {
                let $cluster = self;
                vec![$(($record, Box::new($all.map(|object| SharedObject::$kind(Arc::<$model>::clone(&object)))) as Objects<'_>)),*]
            }

            /// The objects of all kinds.
            pub(crate) fn objects(&self) -> impl Iterator<Item = SharedObject> {
                self.objects_by_record_kind().into_iter().flat_map(|(_, objects)| objects)
            }

            /// For objects of the cluster, `project` is the default project.
            pub(crate) fn find_object(&self, kind: ObjectKind, $project: &Name, $name: &Name) -> Option<SharedObject> {
                let $cluster = self;
                match kind {$(
                    ObjectKind::$kind $(($subkind))? => {
                        let found = $find;
                        found.map(|object| SharedObject::$kind(Arc::<$model>::clone(&object)))
                    }
                )*}
            }

            /// Adds an object of a snapshot. Its revision does not change.
            pub(crate) fn insert_stored_object(&mut self, object: StoredObject) {
                let $cluster = self;
                match object {$(
                    StoredObject::$kind(object) => {
                        let $object: Arc<$model> = Arc::from(object);
                        $insert;
                    }
                )*}
            }
        }
    };
}
pub(super) use object_kinds;
