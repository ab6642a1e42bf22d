//! Tests that segments return the same data as the buffers they were built from, or else report
//! corruption.
#![allow(clippy::disallowed_methods, reason = "the tests change files from outside")]

use std::fs;
use std::sync::Arc;

use aryavarth::disk::OsDisk;

use crate::*;

/// Builds a buffer in which term `n` occurs in every nth document, so that some posting lists span
/// several blocks.
fn buffer(documents: impl Iterator<Item = u32>) -> Buffer {
    let mut buffer = Buffer::default();
    for document in documents {
        buffer.begin_document();
        for step in [1, 2, 3, 7, 250].into_iter().filter(|step| document % step == 0) {
            let term = step.to_string();
            (0..=document % 6)
                .for_each(|it| _ = buffer.add_term(term.as_bytes(), it * step + document));
            buffer.add_term_alias(format!(">{term}").as_bytes());
            buffer.add_value(usize::from(step > 3), term.as_bytes());
        }
        buffer.add_value(3, &document.to_le_bytes());
    }
    buffer
}

fn merge(
    layers: &[Layer<'_>],
    is_current: &dyn Fn(u32) -> bool,
    to: SegmentDestination<'_>,
) -> Result<Segment> {
    let merge = SegmentMerger {
        layers,
        is_current,
        target_of: |it| it[1..].to_vec(),
        is_cancelled: &|| false,
    };
    merge.write(to).map(Option::unwrap)
}

/// Dumps everything that can be read from a layer as text, for comparison.
fn content(layer: Layer<'_>) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    let mut terms = layer.terms_from(b"")?;
    while let Some((term, postings)) = terms.next_with_prefix(b"") {
        lines.push(format!(
            "{term:?} {:?} {}",
            postings.last_document()?,
            layer.count_terms_in_range(term, b"z", 5)?
        ));
        postings.for_each_document(|document| lines.push(document.to_string()))?;
        for step in [1, 5, 40, 200] {
            let all: Vec<u32> = layer.document_range().step_by(step).collect();
            for some in all.chunks(150 / step + 1).filter(|some| postings.may_contain_any(some)) {
                postings.for_each_frequency(some, |place, count| {
                    lines.push(format!("{place} {count}"))
                })?;
                let mut found = Positions::default();
                postings.collect_positions(some, &mut found)?;
                lines.extend(
                    found
                        .position_bitmasks()
                        .enumerate()
                        .map(|(at, it)| format!("{it} {:?}", found.document_positions(at))),
                );
            }
        }
    }
    for number in 0..5 {
        let column = layer.column(number)?;
        lines.extend(layer.document_range().map(|document| format!("{:?}", column.get(document))));
    }
    Ok(lines)
}

#[test]
fn a_merge_has_exactly_the_current_documents() {
    let first = buffer(0..512);
    let second = buffer(512..900);
    let segment =
        merge(&[Layer::from_buffer(&first, 9)], &|_| true, SegmentDestination::Memory).unwrap();
    let layers = [Layer::from_segment(&segment, 0), Layer::from_buffer(&second, 512)];
    for is_current in [|_| true, |it| it % 7 != 0, |it| it < 256, |it| it == 899] {
        let merged = merge(&layers, &is_current, SegmentDestination::Memory).unwrap();
        let wanted = buffer((0..900).filter(|it| is_current(*it)));
        let [found, wanted] =
            [Layer::from_segment(&merged, 3), Layer::from_buffer(&wanted, 3)].map(content);
        assert_eq!(found.unwrap(), wanted.unwrap());
    }
}

#[test]
fn every_changed_byte_and_every_truncation_is_detected() {
    let directory = tempfile::tempdir().unwrap();
    let folder = SegmentDirectory::new(Arc::new(OsDisk::new()), directory.path().to_owned());
    let written = merge(
        &[Layer::from_buffer(&buffer(0..3), 0)],
        &|_| true,
        SegmentDestination::Folder(&folder),
    );
    let name = written.unwrap().name().unwrap();
    let read = || content(Layer::from_segment(&Segment::open(&folder, name)?, 0));
    for file in fs::read_dir(directory.path()).unwrap() {
        let path = file.unwrap().path();
        let intact = fs::read(&path).unwrap();
        for offset in 0..intact.len() {
            let mut changed = intact.clone();
            changed[offset] ^= 1 << (offset % 8);
            for bytes in [&changed, &intact[..offset]] {
                fs::write(&path, bytes).unwrap();
                assert!(
                    matches!(read(), Err(PostingsError::Corrupt { .. })),
                    "{path:?} at {offset}"
                );
            }
        }
        fs::write(&path, intact).unwrap();
        read().unwrap();
    }
}

#[test]
fn a_file_that_is_truncated_while_in_use_is_corrupt_and_is_removed_afterwards() {
    let directory = tempfile::tempdir().unwrap();
    let folder = SegmentDirectory::new(Arc::new(OsDisk::new()), directory.path().to_owned());
    let to = SegmentDestination::Folder(&folder);
    let segment = merge(&[Layer::from_buffer(&buffer(0..3), 0)], &|_| true, to).unwrap();
    let files = || fs::read_dir(directory.path()).unwrap().map(|it| it.unwrap().path());
    fs::write(files().next().unwrap(), b"").unwrap();
    fs::write(directory.path().join("notes.pos"), b"").unwrap();

    let merged = merge(&[Layer::from_segment(&segment, 0)], &|_| true, to);
    assert!(matches!(merged, Err(PostingsError::Corrupt { .. })));
    folder.remove_unused_segments();
    assert_eq!(files().count(), 5);
    drop(segment);
    folder.remove_unused_segments();
    assert_eq!(files().count(), 1);
}
