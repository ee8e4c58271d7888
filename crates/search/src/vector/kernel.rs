//! The integer dot product, for the instruction set that the CPU has. All versions give the same result.

use fearless_simd::{Level, dispatch, i8x16, i32x4, prelude::*};

pub(super) const BLOCK: usize = 32;

/// Components from -127 to 127, so that the sum of two products fits 16 bits.
#[derive(Clone, Copy, Debug, Default, Hash)]
#[repr(align(32))]
pub(super) struct Block(pub(super) [i8; BLOCK]);

#[inline]
pub(super) fn dot(level: Level, one: &[Block], other: &[Block]) -> i32 {
    #[cfg(target_arch = "x86_64")]
    if let Some(avx2) = level.as_avx2() {
        return x86::dot(avx2, one, other);
    }
    portable(level, one, other)
}

/// The products of a vector with consecutive vectors of its length.
pub(super) fn dots(level: Level, one: &[Block], others: &[Block], products: &mut [i32]) {
    #[cfg(target_arch = "x86_64")]
    if let Some(avx2) = level.as_avx2() {
        return x86::dots(avx2, one, others, products);
    }
    for (product, other) in products.iter_mut().zip(others.chunks_exact(one.len())) {
        *product = portable(level, one, other);
    }
}

/// The products of a vector with vectors anywhere in memory.
pub(super) fn scattered_dots(level: Level, one: &[Block], others: &[&[Block]], products: &mut [i32]) {
    #[cfg(target_arch = "x86_64")]
    if let Some(avx2) = level.as_avx2() {
        return x86::scattered_dots(avx2, one, others, products);
    }
    for (product, other) in products.iter_mut().zip(others) {
        *product = portable(level, one, other);
    }
}

/// Starts to load values into the cache.
#[inline]
pub(super) fn prefetch<T: Copy>(values: &[T]) {
    for value in values.iter().step_by(64_usize.div_ceil(size_of::<T>())).chain(values.last()) {
        #[cfg(target_arch = "x86_64")]
        if let Some(sse2) = Level::baseline().as_sse2() {
            x86::prefetch(sse2, std::ptr::from_ref(value).cast());
            continue;
        }
        std::hint::black_box(*value);
    }
}

fn portable(level: Level, one: &[Block], other: &[Block]) -> i32 {
    dispatch!(level, simd => widening(simd, one, other))
}

#[inline(always)]
fn widening<S: Simd>(simd: S, one: &[Block], other: &[Block]) -> i32 {
    let mut sums = i32x4::splat(simd, 0);
    for (one, other) in one.iter().zip(other) {
        for (one, other) in one.0.as_chunks::<16>().0.iter().zip(other.0.as_chunks::<16>().0) {
            let (low, high) =
                simd.widening_mul_i8x16(i8x16::from_slice(simd, one), i8x16::from_slice(simd, other));
            let (low, high) = simd.widen_i16x8(low + high);
            sums += low + high;
        }
    }
    simd.reduce_sum_i32x4(sums)
}

#[cfg(target_arch = "x86_64")]
mod x86 {
    use std::arch::x86_64::{
        _MM_HINT_T0, _mm_prefetch, _mm256_abs_epi8, _mm256_add_epi32, _mm256_madd_epi16,
        _mm256_maddubs_epi16, _mm256_set1_epi16, _mm256_setzero_si256, _mm256_sign_epi8,
    };

    use fearless_simd::{i8x32, i32x8, kernel, prelude::*};

    use super::Block;
    use crate::vector::PREFETCH_AHEAD;

    /// The CPU's own prefetcher stops at the end of each page of memory.
    const PREFETCH_BLOCKS_AHEAD: usize = 96;

    kernel!(
        pub(super) fn dots(avx2: Avx2, one: &[Block], others: &[Block], products: &mut [i32]) {
            for (product, other) in products.iter_mut().zip(others.chunks_exact(one.len())) {
                for line in other.chunks(2) {
                    _mm_prefetch::<_MM_HINT_T0>(line.as_ptr().wrapping_add(PREFETCH_BLOCKS_AHEAD).cast());
                }
                *product = dot(avx2, one, other);
            }
        }
    );

    kernel!(
        pub(super) fn scattered_dots(avx2: Avx2, one: &[Block], others: &[&[Block]], products: &mut [i32]) {
            for (at, (product, other)) in products.iter_mut().zip(others).enumerate() {
                if let Some([first, rest @ ..]) = others.get(at + PREFETCH_AHEAD) {
                    // The first block may be in the middle of a cache line.
                    _mm_prefetch::<_MM_HINT_T0>(first.0.as_ptr());
                    for line in rest.chunks(2) {
                        _mm_prefetch::<_MM_HINT_T0>(line.as_ptr().cast());
                    }
                }
                *product = dot(avx2, one, other);
            }
        }
    );

    kernel!(
        #[inline]
        pub(super) fn dot(avx2: Avx2, one: &[Block], other: &[Block]) -> i32 {
            let mut sums = _mm256_setzero_si256();
            for (one, other) in one.iter().zip(other) {
                let one = i8x32::simd_from(avx2, one.0).into();
                let other = i8x32::simd_from(avx2, other.0).into();
                // The multiplication takes its first factor as unsigned, so the signs move to the second.
                let pairs = _mm256_maddubs_epi16(_mm256_abs_epi8(one), _mm256_sign_epi8(other, one));
                sums = _mm256_add_epi32(sums, _mm256_madd_epi16(pairs, _mm256_set1_epi16(1)));
            }
            avx2.reduce_sum_i32x8(i32x8::simd_from(avx2, sums))
        }
    );

    kernel!(
        #[inline]
        pub(super) fn prefetch(_sse2: Sse2, address: *const i8) {
            _mm_prefetch::<_MM_HINT_T0>(address);
        }
    );
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn every_level_agrees_with_the_scalar_loop() {
        let mut random = StdRng::seed_from_u64(1);
        for (blocks, range) in
            [(0, 0..=0), (1, -127..=127), (13, -127..=127), (1024, 127..=127), (1024, -127..=-127)]
        {
            let mut draw = || -> Vec<Block> {
                (0..blocks)
                    .map(|_| Block(std::array::from_fn(|_| random.random_range(range.clone()))))
                    .collect()
            };
            let one = draw();
            let other = draw();
            let pairs = one.iter().zip(&other).flat_map(|(one, other)| one.0.into_iter().zip(other.0));
            let wanted: i32 = pairs.map(|(one, other)| i32::from(one) * i32::from(other)).sum();
            for level in [Level::baseline(), Level::new()] {
                assert_eq!(
                    [dot(level, &one, &other), portable(level, &one, &other)],
                    [wanted; 2],
                    "{level:?}"
                );
            }
            #[cfg(target_arch = "x86_64")]
            assert!(Level::new().as_sse4_2().is_none_or(|sse| widening(sse, &one, &other) == wanted));
        }
    }
}
