//! Converts the fields of domain types to and from those of messages, and declares the types that have both forms.

use std::{collections::BTreeSet, convert::Infallible};

use bytes::Bytes;
use meridian_topology::{
    CopyOnWrite, DatabaseId, Epoch, Format, JobId, Money, NodeId, Region, ShardId, Zone,
};

/// A value that a message holds as a `W`.
pub(super) trait Field<W>: Sized {
    /// [`Infallible`] if every `W` is valid, and otherwise [`InvalidField`](super::InvalidField).
    type Error;

    fn encode(&self) -> W;
    fn decode(wire: W) -> Result<Self, Self::Error>;
}

/// Leaves a default value out, so that a message has the same bytes as in the formats before its field.
pub(super) fn unless_default<D: Field<W> + Default + PartialEq, W>(value: &D) -> Option<W> {
    (*value != D::default()).then(|| value.encode())
}

/// Implements [`Field`] by an expression for each direction.
macro_rules! field {
    (
        $domain:ty = $wire:ty $(where [$($generics:tt)+])?, $error:ty,
        |$value:pat_param| $encode:expr, |$message:pat_param| $decode:expr
    ) => {
        impl<$($($generics)+)?> $crate::convert::field::Field<$wire> for $domain {
            type Error = $error;

            fn encode(&self) -> $wire {
                let $value = self;
                $encode
            }

            fn decode($message: $wire) -> Result<Self, $error> {
                $decode
            }
        }
    };
}

/// Declares that a struct and a message are two forms of one value, and implements `From` in both directions. With
/// `checked`, a message may be invalid, and the way from it is `TryFrom`.
///
/// The first list has the fields that both have. Those after `omits` are left out [if they are the default](unless_default).
/// `encodes` has the remaining fields of the message, and `decodes` those of the struct. A field that is in no list does not
/// compile. A missing message counts as the default one.
macro_rules! twins {
    (checked $domain:ty = $wire:path { $($same:ident),+ } $($rest:tt)*) => {
        twins!(@both $crate::convert::InvalidField, $domain = $wire { $($same),+ } $($rest)*);

        impl TryFrom<$wire> for $domain {
            type Error = $crate::convert::InvalidField;

            fn try_from(message: $wire) -> Result<Self, Self::Error> {
                Field::decode(message)
            }
        }
    };
    (
        @both $error:ty, $domain:ty = $wire:path { $($same:ident),+ } $(omits { $($omitted:ident),+ })?
        $(encodes |$value:pat_param| { $($encoded:tt)* } decodes |$message:pat_param| { $($decoded:tt)* })?
    ) => {
        field!($domain = $wire, $error,
            |value| {
                type Message = $wire;
                $(let $value = value;)?
                Message {
                    $($same: value.$same.encode(),)+
                    $($($omitted: $crate::convert::field::unless_default(&value.$omitted),)+)?
                    $($($encoded)*)?
                }
            },
            |mut message| {
                $(let $same = Field::decode(std::mem::take(&mut message.$same))?;)+
                $($(let $omitted = Field::decode(message.$omitted.take())?;)+)?
                $(let $message = message;)?
                Ok(Self { $($same,)+ $($($omitted,)+)? $($($decoded)*)? })
            }
        );
        field!($domain = Option<$wire>, $error, |one| Some(one.encode()), |wire| Self::decode(wire.unwrap_or_default()));

        impl From<&$domain> for $wire {
            fn from(value: &$domain) -> Self {
                value.encode()
            }
        }

        impl From<$domain> for $wire {
            fn from(value: $domain) -> Self {
                value.encode()
            }
        }
    };
    ($domain:ty = $wire:path { $($same:ident),+ } $($rest:tt)*) => {
        twins!(@both std::convert::Infallible, $domain = $wire { $($same),+ } $($rest)*);

        impl From<$wire> for $domain {
            fn from(message: $wire) -> Self {
                let Ok(value) = Field::decode(message);
                value
            }
        }
    };
}

/// Like [`twins`], for enums. The first variant is the message's number 0, which also stands for an unknown number unless the
/// enum is `checked`.
macro_rules! enum_twins {
    (checked $domain:ident = $wire:path { $($variants:tt)+ }) => {
        enum_twins!(@both $domain = $wire { $($variants)+ });
        field!($domain = i32, InvalidField, |one| <$wire>::from(*one).into(), |number| {
            <$wire>::try_from(number).map(Into::into).map_err(|_| InvalidField::at(stringify!($domain)))
        });
    };
    (@both $domain:ident = $wire:path { $first:ident = $zero:ident $(, $variant:ident)+ }) => {
        impl From<$domain> for $wire {
            fn from(value: $domain) -> Self {
                match value {
                    $domain::$first => Self::$zero,
                    $($domain::$variant => Self::$variant,)+
                }
            }
        }

        impl From<$wire> for $domain {
            fn from(message: $wire) -> Self {
                match message {
                    <$wire>::$zero => Self::$first,
                    $(<$wire>::$variant => Self::$variant,)+
                }
            }
        }
    };
    ($domain:ident = $wire:path { $($variants:tt)+ }) => {
        enum_twins!(@both $domain = $wire { $($variants)+ });
        field!($domain = i32, std::convert::Infallible, |one| <$wire>::from(*one).into(), |number| {
            Ok(<$wire>::try_from(number).unwrap_or_default().into())
        });
    };
}

/// Declares that a list of messages with two fields stands for a map from the first to the second.
macro_rules! entries {
    ($wire:ident { $key:ident: $key_type:ty, $value:ident: $value_type:ty }) => {
        field!(std::collections::BTreeMap<$key_type, $value_type> = Vec<meta::$wire>, std::convert::Infallible,
            |map| map.iter().map(|(key, value)| meta::$wire { $key: key.encode(), $value: value.encode() }).collect(),
            |list| list.into_iter().map(|one| Ok((Field::decode(one.$key)?, Field::decode(one.$value)?))).collect()
        );
    };
}

macro_rules! scalars {
    ($($scalar:ty { $($id:ident),* }),+) => {$(
        field!($scalar = $scalar, Infallible, |value| value.clone(), |wire| Ok(wire));
        $(field!($id = $scalar, Infallible, |id| id.0, |wire| Ok($id(wire)));)*
        // A field that is not `optional` has 0, or an empty text, for none.
        field!(Option<D> = $scalar where [D: Field<$scalar>], D::Error,
            |value| value.as_ref().map(D::encode).unwrap_or_default(),
            |wire| (wire != <$scalar>::default()).then(|| D::decode(wire)).transpose()
        );
    )+};
}

scalars!(bool {}, String {}, u32 { ShardId, DatabaseId }, u64 { NodeId, Epoch, JobId, Money });

field!(Region = String, Infallible, |region| region.to_string(), |name| Ok(Region(name.into())));
field!(Zone = String, Infallible, |zone| zone.to_string(), |name| Ok(Zone(name.into())));
field!(Format = u32, Infallible, |format| format.number(), |number| Ok(number.into()));
field!(Vec<u8> = Bytes, Infallible, |bytes| Bytes::copy_from_slice(bytes), |bytes| Ok(bytes.to_vec()));
field!(Box<D> = W where [D: Field<W>, W], D::Error, |boxed| D::encode(boxed), |wire| D::decode(wire).map(Box::new));
field!(CopyOnWrite<D> = W where [D: Field<W>, W], D::Error, |one| D::encode(one), |wire| D::decode(wire).map(Into::into));
field!(Option<D> = Option<W> where [D: Field<W>, W], D::Error,
    |value| value.as_ref().map(D::encode),
    |wire| wire.map(D::decode).transpose()
);
field!(Vec<D> = Vec<W> where [D: Field<W>, W], D::Error,
    |list| list.iter().map(D::encode).collect(),
    |list| list.into_iter().map(D::decode).collect()
);
field!(BTreeSet<D> = Vec<W> where [D: Field<W> + Ord, W], D::Error,
    |set| set.iter().map(D::encode).collect(),
    |list| list.into_iter().map(D::decode).collect()
);
