//! Serializes a map of `Arc` values like a map of the values: `#[serde(with = "arc_map")]`. For all ordered maps.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub fn serialize<'a, M, K, V, S>(map: &'a M, s: S) -> Result<S::Ok, S::Error>
where
    &'a M: IntoIterator<Item = (&'a K, &'a Arc<V>), IntoIter: ExactSizeIterator>,
    K: Serialize + 'a,
    V: Serialize + 'a,
    S: Serializer,
{
    s.collect_map(map.into_iter().map(|(key, value)| (key, &**value)))
}

pub fn deserialize<'de, M, K, V, D>(d: D) -> Result<M, D::Error>
where
    M: Default + Extend<(K, Arc<V>)> + IntoIterator<Item = (K, Arc<V>)>,
    K: Deserialize<'de>,
    V: Deserialize<'de>,
    D: Deserializer<'de>,
{
    struct ArcMapVisitor<M, K, V>(PhantomData<(M, K, V)>);

    impl<'de, M, K, V> Visitor<'de> for ArcMapVisitor<M, K, V>
    where
        M: Default + Extend<(K, Arc<V>)>,
        K: Deserialize<'de>,
        V: Deserialize<'de>,
    {
        type Value = M;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a map")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<M, A::Error> {
            let mut map = M::default();
            while let Some((key, value)) = entries.next_entry()? {
                map.extend([(key, Arc::new(value))]);
            }
            Ok(map)
        }
    }

    d.deserialize_map(ArcMapVisitor(PhantomData))
}
