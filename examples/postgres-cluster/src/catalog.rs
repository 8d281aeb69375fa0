//! Labels, lists and drops the schemas in a database, without opening them.

use std::path::Path;

use d_engine_core::{BackendOptions, Error, RemoteStores, Result};

use crate::label;
use crate::pool::Pool;
use crate::schema::Schema;

pub(crate) struct Catalog;

impl RemoteStores for Catalog {
    fn name_in(&self, dir: &Path) -> Result<Option<String>> {
        Ok(Schema::load(dir)?.map(|schema| schema.to_string()))
    }

    fn attach(&self, name: &str, dir: &Path) -> Result<()> {
        Ok(named(name)?.save(dir)?)
    }

    fn label(&self, name: &str, options: &BackendOptions) -> Result<Option<String>> {
        let schema = named(name)?;
        Pool::new(options.require("url")?)?.with_reader(|connection| label::read(connection, schema))
    }

    fn replace_label(&self, name: &str, expected: Option<&str>, new: &str, options: &BackendOptions) -> Result<bool> {
        let schema = named(name)?;
        Pool::new(options.require("url")?)?.with_writer(|connection| label::replace(connection, schema, expected, new))
    }

    fn list(&self, options: &BackendOptions) -> Result<Vec<String>> {
        let schemas = Pool::new(options.require("url")?)?.with_reader(Schema::all)?;
        Ok(schemas.iter().map(Schema::to_string).collect())
    }

    /// One transaction drops the schema, so no store is ever half discarded.
    fn discard(&self, name: &str, options: &BackendOptions) -> Result<()> {
        let schema = named(name)?;
        Pool::new(options.require("url")?)?.with_writer(|connection| schema.remove(connection))
    }
}

fn named(name: &str) -> Result<Schema> {
    Schema::parse(name).ok_or_else(|| Error::invalid(format!("\"{name}\" is not the name of a store")))
}
