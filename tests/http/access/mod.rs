//! Who may do what: tokens, links, protected basins, and requests from web pages.

mod browsers;
mod destructive;
mod protection;
mod token_removal;
mod tokens;
