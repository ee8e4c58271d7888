//! Backups, import and export.
