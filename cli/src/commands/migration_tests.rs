//! Migrations and drains.
