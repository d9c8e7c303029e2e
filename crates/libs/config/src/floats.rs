//! Serializes infinity and NaN as the strings that files have for them. serde_json would write null,
//! which sets nothing.

use serde::ser::{self, Serialize, Serializer};

/// Wraps a value, a serializer, or its state within a compound value.
pub(crate) struct KeepFloats<T>(pub(crate) T);

impl<T: Serialize + ?Sized> Serialize for KeepFloats<&T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(KeepFloats(serializer))
    }
}

macro_rules! plain {
    ($($method:ident($($name:ident: $kind:ty),*))*) => {$(
        fn $method(self, $($name: $kind),*) -> Result<S::Ok, S::Error> {
            self.0.$method($($name),*)
        }
    )*};
}

macro_rules! floats {
    ($($method:ident($kind:ty))*) => {$(
        fn $method(self, v: $kind) -> Result<S::Ok, S::Error> {
            if v.is_finite() { self.0.$method(v) } else { self.0.collect_str(&v) }
        }
    )*};
}

macro_rules! wrappers {
    ($($method:ident($($name:ident: $kind:ty),*))*) => {$(
        fn $method<T: Serialize + ?Sized>(self, $($name: $kind,)* v: &T) -> Result<S::Ok, S::Error> {
            self.0.$method($($name,)* &KeepFloats(v))
        }
    )*};
}

macro_rules! compounds {
    ($($state:ident $method:ident($($name:ident: $kind:ty),*))*) => {$(
        type $state = KeepFloats<S::$state>;

        fn $method(self, $($name: $kind),*) -> Result<Self::$state, S::Error> {
            self.0.$method($($name),*).map(KeepFloats)
        }
    )*};
}

type Name = &'static str;

impl<S: Serializer> Serializer for KeepFloats<S> {
    type Ok = S::Ok;
    type Error = S::Error;

    plain! {
        serialize_bool(v: bool) serialize_char(v: char) serialize_str(v: &str) serialize_bytes(v: &[u8])
        serialize_i8(v: i8) serialize_i16(v: i16) serialize_i32(v: i32) serialize_i64(v: i64)
        serialize_u8(v: u8) serialize_u16(v: u16) serialize_u32(v: u32) serialize_u64(v: u64)
        serialize_i128(v: i128) serialize_u128(v: u128) serialize_none() serialize_unit()
        serialize_unit_struct(name: Name) serialize_unit_variant(name: Name, index: u32, variant: Name)
    }

    floats! { serialize_f32(f32) serialize_f64(f64) }

    wrappers! {
        serialize_some() serialize_newtype_struct(name: Name)
        serialize_newtype_variant(name: Name, index: u32, variant: Name)
    }

    compounds! {
        SerializeSeq serialize_seq(len: Option<usize>)
        SerializeTuple serialize_tuple(len: usize)
        SerializeTupleStruct serialize_tuple_struct(name: Name, len: usize)
        SerializeTupleVariant serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize)
        SerializeMap serialize_map(len: Option<usize>)
        SerializeStruct serialize_struct(name: Name, len: usize)
        SerializeStructVariant serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize)
    }
}

macro_rules! states {
    ($($state:ident { $($method:ident($($key:ident)?))* })*) => {$(
        impl<S: ser::$state> ser::$state for KeepFloats<S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(fn $method<T>(&mut self, $($key: Name,)? v: &T) -> Result<(), S::Error>
            where
                T: Serialize + ?Sized,
            {
                self.0.$method($($key,)? &KeepFloats(v))
            })*

            fn end(self) -> Result<S::Ok, S::Error> {
                self.0.end()
            }
        }
    )*};
}

states! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(key) }
    SerializeStructVariant { serialize_field(key) }
}
