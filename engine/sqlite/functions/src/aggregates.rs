//! Aggregate functions. Except for `percentile`, their memory does not grow with the rows.

pub(crate) mod percentile;

use crate::arithmetic::real;
use crate::value::{Argument, Output, Result, exactly};

/// The state of an aggregate function for one group of rows.
pub trait Accumulator: Send {
    /// Adds a row.
    fn step(&mut self, arguments: &[Argument<'_>]) -> Result<()>;
    /// Returns the result, which is NULL if there were no rows.
    fn finish(self: Box<Self>) -> Result<Output>;
}

/// An aggregate SQL function.
#[derive(Debug)]
pub struct Aggregate {
    /// The name in SQL.
    pub name: &'static str,
    /// The number of arguments.
    pub arguments: i32,
    /// Creates the state for a group.
    pub start: fn() -> Box<dyn Accumulator>,
}

/// All aggregate functions.
pub static AGGREGATES: &[Aggregate] = &[
    aggregate("stddev_pop", || Variance::start(0, f64::sqrt)),
    aggregate("stddev_samp", || Variance::start(1, f64::sqrt)),
    aggregate("var_pop", || Variance::start(0, |variance| variance)),
    aggregate("var_samp", || Variance::start(1, |variance| variance)),
    aggregate("any_value", || Box::new(First(None))),
    aggregate("bit_and", || Box::new(Bits(None, |a, b| a & b))),
    aggregate("bit_or", || Box::new(Bits(None, |a, b| a | b))),
    aggregate("bit_xor", || Box::new(Bits(None, |a, b| a ^ b))),
    Aggregate {
        arguments: 2,
        ..aggregate("percentile", percentile::start)
    },
];

const fn aggregate(name: &'static str, start: fn() -> Box<dyn Accumulator>) -> Aggregate {
    Aggregate {
        name,
        arguments: 1,
        start,
    }
}

/// Welford's algorithm. As in standard SQL, NULLs are skipped and too few rows give NULL.
struct Variance {
    /// 1 for a sample (Bessel's correction), and 0 for a population.
    correction: u64,
    transform: fn(f64) -> f64,
    /// The first value. Subtracting it from all values preserves the precision of large ones.
    origin: Argument<'static>,
    count: u64,
    mean: f64,
    squared_deviations: f64,
}

impl Variance {
    fn start(correction: u64, transform: fn(f64) -> f64) -> Box<dyn Accumulator> {
        Box::new(Self {
            correction,
            transform,
            origin: Argument::Null,
            count: 0,
            mean: 0.0,
            squared_deviations: 0.0,
        })
    }
}

impl Accumulator for Variance {
    fn step(&mut self, arguments: &[Argument<'_>]) -> Result<()> {
        let number = match exactly(arguments)? {
            [Argument::Null] => return Ok(()),
            [Argument::Integer(integer)] => Argument::Integer(integer),
            [other] => Argument::Real(other.to_real()?),
        };
        if self.count == 0 {
            self.origin = number;
        }
        let value = match (number, self.origin) {
            (Argument::Integer(a), Argument::Integer(b)) => (i128::from(a) - i128::from(b)) as f64,
            (a, b) => a.to_real()? - b.to_real()?,
        };
        self.count += 1;
        let deviation = value - self.mean;
        self.mean += deviation / self.count as f64;
        self.squared_deviations += deviation * (value - self.mean);
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<Output> {
        if self.count <= self.correction {
            return Ok(Output::Null);
        }
        let variance = self.squared_deviations / (self.count - self.correction) as f64;
        Ok(real((self.transform)(variance)))
    }
}

/// Combines integers bit by bit, and skips NULLs.
struct Bits(Option<i64>, fn(i64, i64) -> i64);

impl Accumulator for Bits {
    fn step(&mut self, arguments: &[Argument<'_>]) -> Result<()> {
        let [value] = exactly(arguments)?;
        if !matches!(value, Argument::Null) {
            let value = value.to_integer()?;
            self.0 = Some(self.0.map_or(value, |bits| self.1(bits, value)));
        }
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<Output> {
        Ok(self.0.map_or(Output::Null, Output::Integer))
    }
}

/// Keeps the first value. Like Django's `any_value`, it does not skip NULL.
struct First(Option<Output>);

impl Accumulator for First {
    fn step(&mut self, arguments: &[Argument<'_>]) -> Result<()> {
        let [value] = exactly(arguments)?;
        if self.0.is_none() {
            self.0 = Some(match value {
                Argument::Null => Output::Null,
                Argument::Integer(integer) => Output::Integer(integer),
                Argument::Real(real) => Output::Real(real),
                Argument::Text(_) => Output::Text(value.to_text()?.into_owned()),
                Argument::Blob(bytes) => Output::Blob(bytes.to_vec()),
            });
        }
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<Output> {
        Ok(self.0.unwrap_or(Output::Null))
    }
}
