//! The size of a value in memory, by which buffers and state are bounded.

use std::sync::Arc;

/// A value that knows its approximate size.
pub trait Weigh {
    /// The bytes that the value owns on the heap; 0 for plain data. Shared memory counts in full.
    fn heap_bytes(&self) -> usize;

    /// The bytes of the value and of what it owns.
    fn weight(&self) -> usize {
        size_of_val(self) + self.heap_bytes()
    }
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

plain!(() bool char str &'static str f32 f64 i8 i16 i32 i64 i128 isize u8 u16 u32 u64 u128 usize);

impl Weigh for String {
    fn heap_bytes(&self) -> usize {
        self.capacity()
    }
}

impl<T: Weigh> Weigh for [T] {
    fn heap_bytes(&self) -> usize {
        self.iter().map(T::heap_bytes).sum()
    }
}

impl<T: Weigh> Weigh for Vec<T> {
    fn heap_bytes(&self) -> usize {
        self.capacity() * size_of::<T>() + self.as_slice().heap_bytes()
    }
}

impl<T: Weigh + ?Sized> Weigh for Box<T> {
    fn heap_bytes(&self) -> usize {
        T::weight(self)
    }
}

impl<T: Weigh + ?Sized> Weigh for Arc<T> {
    fn heap_bytes(&self) -> usize {
        2 * size_of::<usize>() + T::weight(self)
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
}

impl<A: Weigh, B: Weigh, C: Weigh> Weigh for (A, B, C) {
    fn heap_bytes(&self) -> usize {
        self.0.heap_bytes() + self.1.heap_bytes() + self.2.heap_bytes()
    }
}
