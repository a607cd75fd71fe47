//! The events of the shop, and their stream. The shops in TypeScript and Python store the same JSON.

use leat::Leat;
use leat::typed::{Declaration, DomainEvent, EventError, EventStream};
use serde::{Deserialize, Serialize};

pub type Shop = EventStream<ShopEvent>;

pub fn shop_in(leat: &Leat) -> Result<Shop, EventError> {
    let shop = Shop::new(leat, "ticket-shop", "shop")?;
    // Saved states (snapshots) belong to one version of the code. `deploy` names it, which spares a cold function
    // the hash of its whole executable.
    Ok(match option_env!("SHOP_CODE_VERSION") {
        Some(version) => shop.with_code_version(version),
        None => shop,
    })
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ShopEvent {
    /// The only event with personal data.
    Registered {
        email: String,
    },
    Scheduled(Show),
    Ordered(Sale),
    Paid(Sale),
    Mailed(Sale),
    Cancelled(Sale),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Show {
    pub show: String,
    pub seats: u32,
    pub price: Price,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sale {
    pub order: String,
    pub show: String,
    pub customer: String,
    pub price: Price,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Price {
    pub cents: u32,
    pub currency: String,
}

impl DomainEvent for ShopEvent {
    fn tags(&self) -> Vec<String> {
        match self {
            // The command adds the tags, because one of them needs a secret.
            Self::Registered { .. } => Vec::new(),
            Self::Scheduled(Show { show, .. }) => vec![format!("show:{show}")],
            Self::Ordered(sale) | Self::Paid(sale) | Self::Mailed(sale) | Self::Cancelled(sale) => {
                vec![
                    format!("order:{}", sale.order),
                    format!("show:{}", sale.show),
                    format!("customer:{}", sale.customer),
                ]
            }
        }
    }

    fn declarations() -> Vec<Declaration> {
        vec![
            Declaration::new("scheduled")
                .version(2)
                .upcast(1, add_currency),
        ]
    }
}

/// Version 1 of `scheduled`. The first shop knew only euros, and wrote `cents` instead of `price`.
#[derive(Deserialize)]
#[serde(untagged)]
enum ShowV1 {
    WithPrice(Show),
    InEuros {
        show: String,
        seats: u32,
        cents: u32,
    },
}

fn add_currency(old: ShowV1) -> Show {
    match old {
        ShowV1::WithPrice(show) => show,
        ShowV1::InEuros { show, seats, cents } => {
            let currency = "EUR".to_owned();
            let price = Price { cents, currency };
            Show { show, seats, price }
        }
    }
}
