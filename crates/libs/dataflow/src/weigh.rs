//! The size of a value in memory, by which buffers and state are bounded.
//!
//! Buffers and state count as on a 64-bit machine everywhere. Their sizes decide when a query commits, and a
//! simulation must have the same history in a browser (decision 82).

use std::sync::Arc;

const WORD_BYTES: usize = 8;

/// A value that knows its approximate size.
pub trait Weigh {
    /// The bytes that the value owns on the heap; 0 for plain data. Shared memory counts in full.
    fn heap_bytes(&self) -> usize;

    /// The bytes of the value and of what it owns.
    fn weight(&self) -> usize {
        size_of_val(self) + self.heap_bytes()
    }

    /// The size of the type on a 64-bit machine. Only smaller machines call it, and only a type
    /// with pointers needs another than the default.
    #[must_use]
    fn size_on_64_bits() -> usize
    where
        Self: Sized,
    {
        size_of::<Self>()
    }
}

/// What a value of this type counts, without what it owns.
pub(crate) fn size<T: Weigh>() -> usize {
    if usize::BITS == 64 { size_of::<T>() } else { T::size_on_64_bits() }
}

/// The size and the alignment of a type on a 64-bit machine.
fn layout<T: Weigh>() -> (usize, usize) {
    let has_pointers = T::size_on_64_bits() != size_of::<T>();
    (T::size_on_64_bits(), align_of::<T>().max(if has_pointers { WORD_BYTES } else { 1 }))
}

/// The compiler orders the fields of a tuple so that only its end needs padding.
fn tuple_size(fields: &[(usize, usize)]) -> usize {
    let alignment = fields.iter().map(|(_, alignment)| *alignment).max().unwrap_or(1);
    fields.iter().map(|(size, _)| size).sum::<usize>().next_multiple_of(alignment)
}

macro_rules! plain {
    ($($name:ty)*) => {$(
        impl Weigh for $name {
            #[inline]
            fn heap_bytes(&self) -> usize {
                0
            }
        }
    )*};
}

plain!(() bool char str &'static str f32 f64 i8 i16 i32 i64 i128 isize u8 u16 u32 u64 u128);

impl Weigh for usize {
    #[inline]
    fn heap_bytes(&self) -> usize {
        0
    }

    fn size_on_64_bits() -> usize {
        WORD_BYTES
    }
}

impl Weigh for String {
    fn heap_bytes(&self) -> usize {
        self.capacity()
    }

    fn size_on_64_bits() -> usize {
        3 * WORD_BYTES
    }
}

impl<T: Weigh> Weigh for [T] {
    fn heap_bytes(&self) -> usize {
        self.iter().map(T::heap_bytes).sum()
    }

    fn weight(&self) -> usize {
        self.len() * size::<T>() + self.heap_bytes()
    }
}

impl<T: Weigh> Weigh for Vec<T> {
    fn heap_bytes(&self) -> usize {
        self.capacity() * size::<T>() + self.as_slice().heap_bytes()
    }

    fn size_on_64_bits() -> usize {
        3 * WORD_BYTES
    }
}

impl<T: Weigh + ?Sized> Weigh for Box<T> {
    fn heap_bytes(&self) -> usize {
        T::weight(self)
    }
}

impl<T: Weigh + ?Sized> Weigh for Arc<T> {
    fn heap_bytes(&self) -> usize {
        2 * WORD_BYTES + T::weight(self)
    }
}

impl<T: Weigh> Weigh for Option<T> {
    fn heap_bytes(&self) -> usize {
        self.as_ref().map_or(0, T::heap_bytes)
    }
}

impl<A: Weigh, B: Weigh> Weigh for (A, B) {
    fn heap_bytes(&self) -> usize {
        self.0.heap_bytes() + self.1.heap_bytes()
    }

    fn size_on_64_bits() -> usize {
        tuple_size(&[layout::<A>(), layout::<B>()])
    }
}

impl<A: Weigh, B: Weigh, C: Weigh> Weigh for (A, B, C) {
    fn heap_bytes(&self) -> usize {
        self.0.heap_bytes() + self.1.heap_bytes() + self.2.heap_bytes()
    }

    fn size_on_64_bits() -> usize {
        tuple_size(&[layout::<A>(), layout::<B>(), layout::<C>()])
    }
}

#[cfg(all(test, target_pointer_width = "64"))]
mod tests {
    use super::*;

    #[test]
    fn the_sizes_for_smaller_machines_are_those_of_this_one() {
        fn check<T: Weigh>() {
            assert_eq!(T::size_on_64_bits(), size_of::<T>(), "{}", std::any::type_name::<T>());
        }
        check::<((u64, String), usize)>();
        check::<((Vec<u8>, i64), bool)>();
        check::<(u8, i128, u16)>();
        check::<((), bool)>();
    }
}
