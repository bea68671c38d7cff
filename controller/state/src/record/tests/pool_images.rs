//! The copies of images in pools.

use berth_model::storage::ImageInPool;
use berth_model::testing::{NOW, digest, name, operator_actor};

use super::assert_golden;
use crate::record::layout::storage::Pool as StoredPool;
use crate::record::{decode_batch, encode_batch};
use crate::storage::StorageCommand;
use crate::testing::World;
use crate::testing::storage::new_object;
use crate::{Batch, Body, Command};

const GOLDEN: &str = include_str!("../golden/cluster-4-pool-images.hex");

#[test]
fn pool_images_golden_bytes() {
    let failed = ImageInPool::Failed { reason: "it is full".into() };
    let states = [Some(ImageInPool::Stored), Some(failed), Some(ImageInPool::Unsupported), None];
    let images = (1..=4).map(digest).zip(states).collect();
    let body = Body::from(StorageCommand::NotePoolImages { pool: new_object("nfs").uid, images });
    assert_eq!(body.required_cluster_version(), 4);
    let mut world = World::with_pools();
    world.apply_ok(body.clone());
    let pool = world.cluster.pool(&name("nfs")).unwrap().clone();
    assert_eq!(pool.images.len(), 3);
    let record = berth_stored::encode::<StoredPool, _>(pool.clone());
    assert_eq!(berth_stored::decode::<StoredPool, berth_model::storage::Pool>(&record).unwrap(), pool);

    let batch = Batch { proposed_at: NOW, commands: vec![Command { request: None, actor: operator_actor(), body }] };
    let bytes = encode_batch(&batch).unwrap();
    assert_eq!(decode_batch(&bytes).unwrap(), batch);
    assert_golden("cluster-4-pool-images.hex", GOLDEN, &[("NotePoolImages".into(), bytes), ("Pool".into(), record)]);
}
