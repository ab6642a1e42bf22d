//! Demonstrates keyspaces, transactions and snapshots with a shop that never oversells its stock.
//!
//! `cargo run -p aryavarth --example transactions`

#![allow(clippy::print_stdout, reason = "it is a program")]

use aryavarth::{Error, Keyspace, KvStore};

/// Why an order was refused.
enum Refused {
    OutOfStock { left: u64 },
    Store(Error),
}

// Allows `?` to propagate store errors from inside a transaction.
impl From<Error> for Refused {
    fn from(error: Error) -> Refused {
        Refused::Store(error)
    }
}

fn number(bytes: Option<Vec<u8>>) -> u64 {
    bytes.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes)
}

struct Shop {
    store: KvStore,
    stock: Keyspace,
    /// All orders, sorted by order number.
    orders: Keyspace,
}

impl Shop {
    fn open(store: KvStore) -> Result<Shop, Error> {
        let stock = store.keyspace("stock", Keyspace::hashed())?;
        let orders = store.keyspace("orders", Keyspace::ordered())?;
        Ok(Shop { store, stock, orders })
    }

    /// Atomically takes the items out of stock and records the order. Returns the order number.
    fn order(&self, item: &str, count: u64) -> Result<u64, Refused> {
        self.store.transaction(|tx| {
            let left = number(tx.get(&self.stock, item)?);
            let rest = left.checked_sub(count).ok_or(Refused::OutOfStock { left })?;
            let order = number(tx.get(&self.store, "last order")?) + 1;
            tx.set(&self.stock, item, rest.to_be_bytes())?;
            tx.set(&self.store, "last order", order.to_be_bytes())?;
            tx.set(&self.orders, order.to_be_bytes(), format!("{count} {item}"))?;
            Ok(order)
        })
    }
}

fn main() -> Result<(), Error> {
    // Use `KvStore::open(directory)` instead to persist the data.
    let shop = Shop::open(KvStore::in_memory()?)?;
    shop.stock.set("apples", 100_u64.to_be_bytes())?;

    // Four clients place orders concurrently.
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| while shop.order("apples", 7).is_ok() {});
        }
    });
    match shop.order("apples", 7) {
        Ok(order) => println!("order {order}"),
        Err(Refused::OutOfStock { left }) => println!("only {left} apples are left"),
        Err(Refused::Store(error)) => return Err(error),
    }

    // A snapshot acts as a read-only transaction: later writes are not visible in it.
    let snapshot = shop.store.snapshot()?;
    shop.orders.clear()?;
    println!("{} orders, the last ones:", snapshot.len(&shop.orders)?);
    for order in snapshot.range(&shop.orders, 12_u64.to_be_bytes()..) {
        let order = order?;
        println!("{}: {}", number(Some(order.key)), String::from_utf8_lossy(&order.value));
    }
    let apples = number(snapshot.get(&shop.stock, "apples")?);
    println!("{apples} apples were left then");
    Ok(())
}
