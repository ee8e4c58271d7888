//! Gives every test build the same dependency features. This package has no code; see its manifest.
