//! Replaces the C math functions behind Lua's `math.*` and `^` with deterministic ones.
//!
//! Every replica must compute the same bits, but the system's C library selects its implementation by processor, which
//! changes the last digit of some results. These definitions therefore override the C library's in the whole program.
//! The other functions that Lua uses (`floor`, `ceil`, `sqrt`, `fmod`, `modf`, `frexp`, `ldexp`) are exact everywhere.
#![expect(
    unsafe_code,
    reason = "a name of C's library can only be taken by a function without a mangled name"
)]

macro_rules! functions {
    ($($name:ident($($argument:ident),+)),+ $(,)?) => {
        $(
            /// Has the signature and semantics of the C function that it overrides, so it is correct for every caller.
            #[unsafe(no_mangle)]
            extern "C" fn $name($($argument: f64),+) -> f64 {
                libm::$name($($argument),+)
            }
        )+
    };
}

functions! {
    sin(x), cos(x), tan(x), asin(x), acos(x), atan(x), atan2(y, x),
    sinh(x), cosh(x), tanh(x), exp(x), log(x), log10(x), pow(x, y),
}

#[cfg(test)]
mod tests {
    use mlua::Lua;

    /// Enough samples that any other math library differs in at least one result.
    const VALUES: u32 = 20_000;

    #[test]
    fn lua_calculates_the_same_everywhere() {
        type Function = fn(f64) -> f64;
        let functions: [(&str, Function); 14] = [
            ("math.sin(x)", libm::sin),
            ("math.cos(x)", libm::cos),
            ("math.tan(x)", libm::tan),
            ("math.asin(x / 100)", |x| libm::asin(x / 100.0)),
            ("math.acos(x / 100)", |x| libm::acos(x / 100.0)),
            ("math.atan(x)", libm::atan),
            ("math.atan2(x, 3)", |x| libm::atan2(x, 3.0)),
            ("math.sinh(x)", libm::sinh),
            ("math.cosh(x)", libm::cosh),
            ("math.tanh(x)", libm::tanh),
            ("math.exp(x)", libm::exp),
            ("math.log(x)", libm::log),
            ("math.log10(x)", libm::log10),
            ("x ^ 1.7", |x| libm::pow(x, 1.7)),
        ];
        let lua = Lua::new();
        for (text, function) in functions {
            let in_lua: mlua::Function =
                lua.load(format!("return function(x) return {text} end")).eval().unwrap();
            for number in 1..=VALUES {
                let x = f64::from(number) / 200.0;
                assert_eq!(
                    in_lua.call::<f64>(x).unwrap().to_bits(),
                    function(x).to_bits(),
                    "{text}, x = {x}"
                );
            }
        }
    }
}
