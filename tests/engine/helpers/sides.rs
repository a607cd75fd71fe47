//! Runs a test of the library twice: with the service in its process, and through the HTTP API.

use leat::typed::{DomainEvent, EventStream};
use leat::{Leat, Stream};

use crate::helpers::shop::{BASIN, Shop, ShopEvent};

/// How a stream reaches its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Embedded,
    Connected,
}

pub(crate) const SIDES: [Side; 2] = [Side::Embedded, Side::Connected];

impl Side {
    pub(crate) fn typed<E: DomainEvent>(
        self,
        leat: &Leat,
        basin: &str,
        name: &str,
    ) -> EventStream<E> {
        let stream = match self {
            Self::Embedded => EventStream::new(leat, basin, name),
            Self::Connected => EventStream::over_router(leat.local_router(), basin, name),
        };
        stream.expect("valid")
    }

    pub(crate) fn untyped(self, leat: &Leat, basin: &str, name: &str) -> Stream {
        self.typed::<ShopEvent>(leat, basin, name).untyped().clone()
    }

    pub(crate) async fn shop_in(self, leat: &Leat) -> Shop {
        let shop = self.typed(leat, BASIN, "shop");
        shop.set_up().await.expect("created");
        shop
    }

    pub(crate) async fn new_shop(self) -> Shop {
        self.shop_in(&Leat::open("memory:").await.expect("opened"))
            .await
    }
}

/// `#[apply(on_both_sides!)]` makes two tests in simulated time of a function that takes a [`Side`].
macro_rules! on_both_sides {
    (async fn $name:ident($side:ident: $type:ty $(,)?) $body:block) => {
        #[cfg(test)]
        async fn $name($side: $type) $body

        mod $name {
            use $crate::helpers::sides::Side;

            #[test]
            fn embedded() {
                $crate::simulated_time::run(super::$name(Side::Embedded));
            }

            #[test]
            fn connected() {
                $crate::simulated_time::run(super::$name(Side::Connected));
            }
        }
    };
}

pub(crate) use on_both_sides;
