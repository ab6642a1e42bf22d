//! Tests that compare the vector index with a brute-force search.

use std::cell::Cell;
use std::collections::BTreeMap;

use aryavarth_testkit::{quick_or_full, sample};
use fastrand::Rng;
use roaring::RoaringBitmap;

use crate::{
    Candidate, GraphOptions, Metric, SerializationStep, VectorError, VectorIndex,
    VectorIndexConfig, VectorQuery,
};

const METRICS: [Metric; 3] = [Metric::L2, Metric::InnerProduct, Metric::Cosine];
const GRAPH: Option<GraphOptions> = Some(GraphOptions { m: 8, ef_construction: 64 });
/// A number of vectors large enough that a search with default parameters uses the graph instead of
/// a scan.
const LARGE: u32 = 3000;

/// A vector index, together with the original vectors that were added to it.
struct Model {
    shape: VectorIndexConfig,
    index: VectorIndex,
    documents: BTreeMap<u32, (u64, Vec<Vec<f32>>)>,
}

fn probe<'a>(vector: &'a [f32], among: Option<&'a RoaringBitmap>) -> VectorQuery<'a> {
    VectorQuery { vector, among, effort: None, is_cancelled: &|| false }
}

fn uniform(rng: &mut Rng, dimensions: usize) -> Vec<f32> {
    (0..dimensions).map(|_| rng.f32() * 2.0 - 1.0).collect()
}

impl Model {
    fn new(dimensions: usize, metric: Metric, graph: Option<GraphOptions>) -> Model {
        let shape = VectorIndexConfig { dimensions, metric, graph };
        let mut index = VectorIndex::new(shape);
        index.finish_loading();
        Model { shape, index, documents: BTreeMap::new() }
    }

    fn large(dimensions: usize, metric: Metric, mut vector: impl FnMut(u32) -> Vec<f32>) -> Model {
        let mut model = Model::new(dimensions, metric, GRAPH);
        (0..LARGE).for_each(|document| model.set(document, vec![vector(document)]));
        model.finish_work();
        model
    }

    fn set(&mut self, document: u32, vectors: Vec<Vec<f32>>) {
        let key = self.documents.remove(&document).map_or(document.into(), |old| old.0);
        self.index.set_vectors(document, key, &vectors);
        if !vectors.is_empty() {
            self.documents.insert(document, (key, vectors));
        }
    }

    fn finish_work(&mut self) {
        while self.index.needs_maintenance() {
            self.index.run_maintenance_step();
        }
        assert_eq!(self.index.unlinked_vector_count(), 0);
        self.check_graph();
    }

    fn check_graph(&self) {
        self.index.graph().inspect(|graph| graph.assert_invariants());
    }

    /// Simulates a restart by restoring the `saved` graph and adding the documents again under
    /// different numbers.
    fn restart(&mut self, saved: &[u8]) {
        self.index = VectorIndex::from_saved_graph(self.shape, saved);
        self.documents =
            (0..).zip(std::mem::take(&mut self.documents).into_values().rev()).collect();
        for (&document, (key, vectors)) in &self.documents {
            self.index.set_vectors(document, *key, vectors);
        }
        self.index.finish_loading();
        self.check_graph();
    }

    fn distance(&self, document: u32, query: &[f32]) -> f32 {
        let vectors = self.documents[&document].1.iter();
        let distances = vectors.map(|vector| self.shape.metric.distance(vector, query));
        distances.inspect(|distance| assert!(!distance.is_nan())).fold(f32::INFINITY, f32::min)
    }

    /// Returns the sorted exact distances of all documents that pass the filter.
    fn truth(&self, probe: &VectorQuery<'_>) -> Vec<f32> {
        let accepted =
            self.documents.keys().filter(|&&d| probe.among.is_none_or(|a| a.contains(d)));
        let mut distances: Vec<f32> = accepted.map(|&d| self.distance(d, probe.vector)).collect();
        distances.sort_by(f32::total_cmp);
        distances
    }

    /// Checks the invariants of a search result, and returns its exact distances in sorted order.
    fn verify(&self, probe: &VectorQuery<'_>, found: &[Candidate]) -> Vec<f32> {
        assert!(found.is_sorted_by_key(|candidate| candidate.at_least));
        let mut seen = RoaringBitmap::new();
        let mut distances = Vec::new();
        for candidate in found {
            assert!(seen.insert(candidate.document));
            assert!(probe.among.is_none_or(|among| among.contains(candidate.document)));
            let exact = self.distance(candidate.document, probe.vector);
            let bounds = candidate.at_least..=candidate.at_most;
            assert!(bounds.contains(&exact), "{exact} {candidate:?} {:?}", self.shape);
            distances.push(exact);
        }
        distances.sort_by(f32::total_cmp);
        distances
    }

    fn recall_of(&self, probe: &VectorQuery<'_>, k: usize) -> f64 {
        let found = self.verify(probe, &self.index.find_nearest(probe, k).unwrap());
        let truth = self.truth(probe);
        let k = k.min(truth.len());
        let hits = found[..k].iter().filter(|&&distance| distance <= truth[k - 1]).count();
        if k == 0 { 1.0 } else { hits as f64 / k as f64 }
    }

    #[track_caller]
    fn assert_recall(&self, among: Option<&RoaringBitmap>, mut query: impl FnMut() -> Vec<f32>) {
        let recall =
            (0..40).map(|_| self.recall_of(&probe(&query(), among), 10)).sum::<f64>() / 40.0;
        assert!(recall >= 0.95, "recall {recall} {:?}", self.shape);
    }

    fn assert_exact(&self, probe: &VectorQuery<'_>, k: usize) {
        assert_eq!(self.recall_of(probe, k), 1.0);
        let truth = self.truth(probe);
        let radius = truth.get(k).copied().unwrap_or(1.0);
        let found = self.index.find_within_radius(probe, radius, 0.01).unwrap();
        assert!(found.iter().all(|candidate| candidate.at_least <= radius));
        let inside = |distances: &[f32]| distances.partition_point(|&distance| distance <= radius);
        assert_eq!(inside(&self.verify(probe, &found)), inside(&truth));
    }
}

#[test]
fn distances_follow_their_definitions() {
    let a = [3.0, 4.0];
    let b = [0.0, 2.0];
    assert_eq!(METRICS.map(|metric| metric.distance(&a, &b)), [13.0, -7.0, 0.2]);
    assert_eq!(METRICS.map(|metric| metric.distance(&a, &[0.0; 2])), [25.0, 1.0, 1.0]);
    let a = [f32::MAX, f32::MAX];
    let b = [f32::MAX, f32::MIN];
    assert_eq!(METRICS.map(|metric| metric.distance(&a, &b)), [f32::INFINITY, 1.0, 1.0]);
    assert_eq!(Metric::L2.distance(&[1.0; 19], &[3.0; 19]), 76.0);
}

#[test]
fn vectors_without_length_can_be_overwritten() {
    let mut rng = Rng::with_seed(1);
    for metric in METRICS {
        let mut model = Model::new(4, metric, GRAPH);
        for round in 0..600 {
            let magnitude = rng.choice([0.0, 1e-45, 1e-45, 1.0]).unwrap();
            let vector = uniform(&mut rng, 4).into_iter().map(|x| x * magnitude).collect();
            model.set(round % 100, vec![vector]);
            model.finish_work();
        }
        model.assert_exact(&probe(&[1.0; 4], None), 100);
    }
}

#[test]
fn bounds_hold_for_all_magnitudes() {
    let mut rng = Rng::with_seed(1);
    let magnitudes = [0.0, 3e-45, 1e-42, 1e-38, 1e-20, 1e-3, 1.0, 1.0, 1e4, 1e19, f32::MAX];
    for metric in METRICS {
        for dimensions in [1, 2, 3, 17, 100, 32768] {
            let mut vector = || -> Vec<f32> {
                let magnitude = rng.choice(magnitudes).unwrap();
                let kind = rng.u8(..4);
                let values = uniform(&mut rng, dimensions).into_iter();
                let shaped =
                    values.map(|x| [x, x.signum(), x.powi(31), 1.0 - x * x * 1e-3][kind as usize]);
                shaped.map(|x| x * magnitude).collect()
            };
            let count = if dimensions > 100 { 10 } else { 100 };
            let mut model = Model::new(dimensions, metric, GRAPH);
            (0..count).for_each(|document| model.set(document, vec![vector()]));
            model.finish_work();
            for (_, vectors) in model.documents.values() {
                model.assert_exact(&probe(&vectors[0], None), 1_000_000);
                model.assert_exact(&probe(&vectors[0], None), 3);
            }
        }
    }
}

#[test]
fn bounds_exclude_most_documents() {
    let mut rng = Rng::with_seed(2);
    for metric in METRICS {
        let mut model = Model::new(64, metric, None);
        (0..2000).for_each(|document| model.set(document, vec![uniform(&mut rng, 64)]));
        let found = model.index.find_nearest(&probe(&uniform(&mut rng, 64), None), 10).unwrap();
        assert!((10..20).contains(&found.len()), "{}", found.len());
        assert!(!model.index.needs_maintenance() && model.index.serialize_graph().is_empty());
    }
}

#[test]
fn random_operations_keep_small_indexes_exact() {
    for seed in 0..quick_or_full(4, 12) {
        let mut rng = Rng::with_seed(seed);
        let graph = if seed % 4 == 0 { None } else { GRAPH };
        let mut model = Model::new(5, METRICS[seed as usize % 3], graph);
        let pool: Vec<Vec<f32>> = (0..200).map(|_| uniform(&mut rng, 5)).collect();
        let mut saved = Vec::new();
        for _ in 0..1000 {
            match rng.u32(..200) {
                0 => (0..150).for_each(|document| model.set(document, Vec::new())),
                1..8 => saved = model.index.serialize_graph(),
                8..12 => model.restart(&saved),
                12..30 => model.index.run_maintenance_step(),
                30..50 => {
                    let among: RoaringBitmap = (0..rng.u32(..200)).filter(|_| rng.bool()).collect();
                    let among = rng.bool().then_some(&among);
                    model.assert_exact(&probe(&uniform(&mut rng, 5), among), rng.usize(..20));
                    model.check_graph();
                }
                _ => {
                    let vectors =
                        (0..rng.usize(..4)).map(|_| pool[rng.usize(..200)].clone()).collect();
                    model.set(rng.u32(..150), vectors);
                }
            }
        }
        model.finish_work();
    }
}

#[test]
fn recall_survives_filters_and_churn() {
    for metric in sample(METRICS, 3) {
        let mut rng = Rng::with_seed(3);
        let mut vector = || {
            let norm = 0.2 + rng.f32();
            uniform(&mut rng, 16).into_iter().map(|x| x * norm).collect::<Vec<f32>>()
        };
        let mut model = Model::large(16, metric, |_| vector());
        model.assert_recall(None, &mut vector);
        let narrow = (0..LARGE).step_by(100).collect();
        let wide = (0..LARGE).filter(|document| document % 5 != 0).collect();
        model.assert_recall(Some(&narrow), &mut vector);
        model.assert_recall(Some(&wide), &mut vector);
        for round in 0..2 {
            for document in (round % 2..LARGE).step_by(2) {
                model.set(document, vec![vector()]);
                if document % 100 < 2 {
                    model.index.run_maintenance_step();
                }
            }
            model.check_graph();
            model.assert_recall(None, &mut vector);
            model.finish_work();
        }
        model.assert_recall(None, &mut vector);
        // Imperfect recall at a low effort proves that the search used the graph rather than a
        // scan.
        let hasty =
            |_| model.recall_of(&VectorQuery { effort: Some(10), ..probe(&vector(), None) }, 10);
        let recall = (0..40).map(hasty).sum::<f64>() / 40.0;
        assert!((0.5..1.0).contains(&recall), "{recall} {metric:?}");
        assert!(model.index.graph().unwrap().unreachable_node_count() <= 3, "{metric:?}");
        assert!(model.index.graph().unwrap().nodes().slot_count() < LARGE * 8 / 5);
    }
}

#[test]
fn a_caller_that_works_while_the_graph_is_crowded_bounds_its_memory() {
    let mut rng = Rng::with_seed(4);
    let mut vector = || uniform(&mut rng, 16);
    let mut model = Model::large(16, Metric::L2, |_| vector());
    for document in (0..LARGE).chain(0..LARGE) {
        while model.index.should_reclaim_memory() {
            model.index.run_maintenance_step();
        }
        model.set(document, vec![vector()]);
    }
    model.check_graph();
    model.assert_recall(None, &mut vector);
    assert!(model.index.graph().unwrap().nodes().slot_count() < LARGE * 11 / 10);
}

#[test]
fn saving_a_graph_in_steps_tolerates_writes_but_not_maintenance() {
    let mut rng = Rng::with_seed(4);
    let mut model = Model::new(4, Metric::L2, GRAPH);
    (0..1100).for_each(|document| model.set(document, vec![uniform(&mut rng, 4)]));
    model.finish_work();
    let expected = model.index.serialize_graph();
    let begin = |output: &mut Vec<u8>| match model.index.serialize_graph_step(None, output) {
        SerializationStep::Partial(progress) => Some(progress),
        _ => panic!("the graph was saved in one step"),
    };
    let mut bytes = Vec::new();
    let first = begin(&mut bytes);
    let second = begin(&mut Vec::new());

    (1000..1200).for_each(|document| model.set(document, vec![uniform(&mut rng, 4)]));
    let step = model.index.serialize_graph_step(first, &mut bytes);
    assert!(matches!(step, SerializationStep::Complete));
    assert_eq!(bytes, expected);

    model.index.run_maintenance_step();
    let step = model.index.serialize_graph_step(second, &mut bytes);
    assert!(matches!(step, SerializationStep::Invalidated));
}

#[test]
fn a_graph_search_widens_for_ranges_filters_and_documents_with_many_vectors() {
    let mut rng = Rng::with_seed(4);
    let mut model = Model::new(8, Metric::L2, GRAPH);
    for document in 0..1500 {
        let centre = uniform(&mut rng, 8);
        let near = |_| centre.iter().map(|x| x + rng.f32() * 0.1).collect();
        model.set(document, (0..5).map(near).collect());
    }
    model.finish_work();
    model.assert_recall(None, || uniform(&mut rng, 8));
    let query = uniform(&mut rng, 8);
    let truth = model.truth(&probe(&query, None));
    for count in [5, 25, 500] {
        let found =
            model.index.find_within_radius(&probe(&query, None), truth[count - 1], 0.01).unwrap();
        assert_eq!(model.verify(&probe(&query, None), &found)[..count], truth[..count]);
    }
    for nearest in [20, 300] {
        let far = (0..1500).filter(|&d| model.distance(d, &query) > truth[nearest]).collect();
        assert!(model.recall_of(&probe(&query, Some(&far)), 10) >= 0.9);
    }
    model.recall_of(&VectorQuery { effort: Some(0), ..probe(&query, None) }, 10);
    model.assert_exact(&VectorQuery { effort: Some(usize::MAX), ..probe(&query, None) }, 10);
    assert_eq!(model.recall_of(&probe(&query, None), usize::MAX), 1.0);
}

#[test]
fn separate_clusters_are_found_in_any_order_of_insertion() {
    let mut rng = Rng::with_seed(5);
    let centres: Vec<Vec<f32>> = (0..30).map(|_| uniform(&mut rng, 32)).collect();
    let mut near = |cluster: u32| -> Vec<f32> {
        centres[cluster as usize % 30].iter().map(|x| x + rng.f32() * 0.4).collect()
    };
    for run in [1, LARGE / 30] {
        let model = Model::large(32, Metric::L2, |document| near(document / run));
        let mut clusters = 0..;
        model.assert_recall(None, || near(clusters.next().unwrap()));
    }
}

#[test]
fn equal_and_zero_vectors_stay_reachable() {
    for metric in METRICS {
        let mut rng = Rng::with_seed(6);
        let common = uniform(&mut rng, 16);
        let model = Model::large(16, metric, |document| match document % 6 {
            0 | 1 => common.clone(),
            2 => vec![0.0; 16],
            _ => uniform(&mut rng, 16),
        });
        model.assert_recall(None, || uniform(&mut rng, 16));
        model.assert_exact(&probe(&common, None), 50);
        model.assert_exact(&probe(&[0.0; 16], None), 50);
    }
}

#[test]
fn vectors_that_differ_less_than_their_codes_are_scanned() {
    let mut rng = Rng::with_seed(7);
    let mut vector = || uniform(&mut rng, 4).into_iter().map(|x| x + 1000.0).collect::<Vec<f32>>();
    Model::large(4, Metric::L2, |_| vector()).assert_recall(None, vector);
}

#[test]
fn a_graph_is_rebuilt_after_all_vectors_were_removed() {
    let mut rng = Rng::with_seed(8);
    let mut model = Model::large(16, Metric::Cosine, |_| uniform(&mut rng, 16));
    (0..LARGE).for_each(|document| model.set(document, vec![uniform(&mut rng, 16)]));
    model.finish_work();
    model.assert_recall(None, || uniform(&mut rng, 16));
    (0..LARGE).for_each(|document| model.set(document, Vec::new()));
    model.assert_exact(&probe(&[1.0; 16], None), 10);
    model.finish_work();
    assert_eq!((model.index.len(), model.index.memory_usage()), (0, 0));
}

#[test]
fn a_saved_graph_needs_work_only_for_what_has_changed() {
    let mut rng = Rng::with_seed(9);
    let mut model = Model::large(16, Metric::Cosine, |_| uniform(&mut rng, 16));
    let saved = model.index.serialize_graph();
    let changes = model.index.change_count();
    model.set(7, model.documents[&7].1.clone());
    assert!(!model.index.needs_maintenance() && model.index.change_count() == changes);
    model.restart(&saved);
    assert!(!model.index.needs_maintenance() && model.index.serialize_graph() == saved);
    let original = model.documents.clone();
    for changed in [50, 1200, 2000] {
        model.documents = original.clone();
        (0..changed).for_each(|document| model.set(document, vec![uniform(&mut rng, 16)]));
        model.restart(&saved);
        assert_eq!(
            model.index.unlinked_vector_count() as u32,
            if changed < LARGE / 2 { changed } else { LARGE }
        );
        model.assert_recall(None, || uniform(&mut rng, 16));
        model.index.run_maintenance_step();
        model.restart(&model.index.serialize_graph());
        model.finish_work();
        model.assert_recall(None, || uniform(&mut rng, 16));
    }
}

#[test]
fn corrupt_saved_bytes_are_harmless() {
    let mut rng = Rng::with_seed(10);
    let mut model = Model::new(4, Metric::L2, GRAPH);
    (0..20).for_each(|document| model.set(document, vec![uniform(&mut rng, 4)]));
    model.finish_work();
    let saved = model.index.serialize_graph();
    for at in 0..saved.len() {
        let mut bytes = saved.clone();
        bytes[at] ^= 1 << rng.u8(..8);
        for corrupt in [&bytes, &saved[..at]] {
            model.restart(corrupt);
            assert_eq!(model.index.unlinked_vector_count(), 20);
        }
        bytes.truncate(saved.len() - 8);
        bytes.extend(model.index.graph().unwrap().checksum(&bytes));
        model.restart(&bytes);
        model.finish_work();
    }
    model.shape.metric = Metric::Cosine;
    model.restart(&saved);
    assert_eq!(model.index.unlinked_vector_count(), 20);
}

#[test]
fn a_search_can_be_cancelled_and_refuses_a_wrong_vector() {
    let mut rng = Rng::with_seed(11);
    let mut model = Model::new(4096, Metric::L2, None);
    let vector = uniform(&mut rng, 4096);
    (0..2000)
        .for_each(|document| model.index.set_vectors(document, 0, std::slice::from_ref(&vector)));
    let polls = Cell::new(0);
    let is_cancelled = || polls.replace(polls.get() + 1) > 0;
    let cancelled = VectorQuery { is_cancelled: &is_cancelled, ..probe(&vector, None) };
    assert_eq!(model.index.find_nearest(&cancelled, 1).unwrap_err(), VectorError::Cancelled);
    for wrong in [&[1.0; 3][..], &[f32::NAN; 4096]] {
        let error = model.index.find_nearest(&probe(wrong, None), 1).unwrap_err();
        assert_eq!(error, VectorError::InvalidVector { dimensions: 4096 });
    }
}
