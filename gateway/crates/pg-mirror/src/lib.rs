//! Mirrors the files of a store into PostgreSQL.
