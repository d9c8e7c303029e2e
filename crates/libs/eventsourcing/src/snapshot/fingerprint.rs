//! A hash of all that serde sees of a value, to check that a snapshot gives the same state.
//!
//! It distinguishes what formats confuse, such as `None` from `Some(None)` and from `Some(NaN)`, and it
//! includes the names of fields. It ignores the order in sets, lists and maps, which differs between
//! equal hash tables, and the width of numbers. Snapshots store it, so it must never change.

use serde::{Serialize, Serializer, ser};
use serde_json::Error;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) fn of<T: Serialize + ?Sized>(value: &T) -> Result<u64, Error> {
    value.serialize(Hasher)
}

fn hash(kind: &str, content: &[u8]) -> u64 {
    xxh3_64_with_seed(content, xxh3_64_with_seed(kind.as_bytes(), 0))
}

fn pair(first: u64, second: u64) -> u64 {
    xxh3_64_with_seed(&second.to_le_bytes(), first)
}

struct Hasher;

/// The sum of the hashes of a value's parts.
struct Parts {
    kind: u64,
    sum: u64,
    /// The index of the next element of a tuple, or the key of the next value of a map.
    key: u64,
}

impl Parts {
    fn new(kind: &str, variant: &str) -> Result<Self, Error> {
        Ok(Self { kind: hash(kind, variant.as_bytes()), sum: 0, key: 0 })
    }

    fn add(&mut self, key: u64, value: u64) {
        self.sum = self.sum.wrapping_add(pair(key, value));
    }
}

macro_rules! integers {
    ($($method:ident: $type:ty),*) => {$(
        fn $method(self, value: $type) -> Result<u64, Error> {
            Ok(hash("integer", value.to_string().as_bytes()))
        }
    )*};
}

impl Serializer for Hasher {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Parts;
    type SerializeTuple = Parts;
    type SerializeTupleStruct = Parts;
    type SerializeTupleVariant = Parts;
    type SerializeMap = Parts;
    type SerializeStruct = Parts;
    type SerializeStructVariant = Parts;

    integers!(serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64);
    integers!(serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64);
    integers!(serialize_i128: i128, serialize_u128: u128);

    fn serialize_bool(self, value: bool) -> Result<u64, Error> {
        Ok(hash("bool", &[u8::from(value)]))
    }

    fn serialize_f32(self, value: f32) -> Result<u64, Error> {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Result<u64, Error> {
        let bits = if value.is_nan() { u64::MAX } else { value.to_bits() };
        Ok(hash("float", &bits.to_le_bytes()))
    }

    fn serialize_char(self, value: char) -> Result<u64, Error> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Result<u64, Error> {
        Ok(hash("text", value.as_bytes()))
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<u64, Error> {
        Ok(hash("bytes", value))
    }

    fn serialize_none(self) -> Result<u64, Error> {
        Ok(hash("none", &[]))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        Ok(pair(hash("some", &[]), of(value)?))
    }

    fn serialize_unit(self) -> Result<u64, Error> {
        Ok(hash("unit", &[]))
    }

    fn serialize_unit_struct(self, _name: &str) -> Result<u64, Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Result<u64, Error> {
        Ok(hash("variant", variant.as_bytes()))
    }

    fn serialize_newtype_struct<T>(self, _name: &str, value: &T) -> Result<u64, Error>
    where
        T: Serialize + ?Sized,
    {
        of(value)
    }

    fn serialize_newtype_variant<T>(
        self,
        _: &str,
        _: u32,
        name: &str,
        value: &T,
    ) -> Result<u64, Error>
    where
        T: Serialize + ?Sized,
    {
        Ok(pair(hash("variant", name.as_bytes()), of(value)?))
    }

    fn serialize_seq(self, _length: Option<usize>) -> Result<Parts, Error> {
        Parts::new("sequence", "")
    }

    fn serialize_tuple(self, _length: usize) -> Result<Parts, Error> {
        Parts::new("tuple", "")
    }

    fn serialize_tuple_struct(self, _name: &str, _length: usize) -> Result<Parts, Error> {
        Parts::new("tuple", "")
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        _: u32,
        name: &str,
        _: usize,
    ) -> Result<Parts, Error> {
        Parts::new("tuple", name)
    }

    fn serialize_map(self, _length: Option<usize>) -> Result<Parts, Error> {
        Parts::new("map", "")
    }

    fn serialize_struct(self, _name: &str, _length: usize) -> Result<Parts, Error> {
        Parts::new("struct", "")
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        _: u32,
        name: &str,
        _: usize,
    ) -> Result<Parts, Error> {
        Parts::new("struct", name)
    }
}

macro_rules! parts {
    ($trait:ident { $($methods:item)* }) => {
        impl ser::$trait for Parts {
            type Ok = u64;
            type Error = Error;

            $($methods)*

            fn end(self) -> Result<u64, Error> {
                Ok(pair(self.kind, self.sum))
            }
        }
    };
}

macro_rules! elements {
    ($trait:ident, $method:ident, is_ordered: $is_ordered:literal) => {
        parts!($trait {
            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
                self.add(self.key, of(value)?);
                self.key += u64::from($is_ordered);
                Ok(())
            }
        });
    };
}

macro_rules! fields {
    ($trait:ident) => {
        parts!($trait {
            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), Error> {
                self.add(of(name)?, of(value)?);
                Ok(())
            }

            fn skip_field(&mut self, name: &str) -> Result<(), Error> {
                self.add(of(name)?, 0);
                Ok(())
            }
        });
    };
}

elements!(SerializeSeq, serialize_element, is_ordered: false);
elements!(SerializeTuple, serialize_element, is_ordered: true);
elements!(SerializeTupleStruct, serialize_field, is_ordered: true);
elements!(SerializeTupleVariant, serialize_field, is_ordered: true);
fields!(SerializeStruct);
fields!(SerializeStructVariant);
parts!(SerializeMap {
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = of(key)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(self.key, of(value)?);
        Ok(())
    }
});
