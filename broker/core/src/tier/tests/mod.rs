//! Tests of tiered storage against a model.

mod model;
