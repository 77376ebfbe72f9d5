//! Chooses the encoding of a pack, so that it is no larger than its batches compressed as they are.
//!
//! | encoding | suits | can be read by sensor |
//! |---|---|---|
//! | differences | readings whose numbers change within the same text | yes |
//! | literals: each value is a template without numbers | text with ids, hashes or base64 | yes |
//! | whole: all batches are kept as one | anything else | no |
//!
//! All three are format 1, and the decoder does not tell them apart.
//!
//! Every pack is compared with [quick](Effort::Quick) compression of its batches, which stops early
//! for ordinary readings. [Thorough](Effort::Thorough) compression takes several times the time and
//! memory, so it is compared only if the differences are not a third smaller than the quick result.
//! On readings, uplinks and text, it saves up to a fifth.

use super::encode::{self, Encoded};
use super::streams::{LITERALS, VALUES};
use super::{Compressor, Effort, is_worth};
use crate::api::CodecError;

pub fn smallest(batches: &[u8], compressor: &mut dyn Compressor) -> Result<Encoded, CodecError> {
    let differences = encode::by_series(batches, VALUES, Effort::Quick, compressor)?;
    let bytes = differences.stored.len();
    let quick = encode::whole(batches, Effort::Quick, bytes + bytes / 2, compressor)?;
    // Photos and compressed batches do not become a pack, and are not worth more effort.
    let Some(quick) = quick.filter(|it| is_worth(it.stored.len().min(bytes), batches)) else {
        return Ok(differences);
    };
    let thorough = encode::whole(batches, Effort::Thorough, usize::MAX, compressor)?;
    let whole = thorough.into_iter().fold(quick, smaller);
    if bytes <= whole.stored.len() {
        return Ok(differences);
    }
    drop(differences);
    Ok(smaller(encode::by_series(batches, LITERALS, Effort::Thorough, compressor)?, whole))
}

fn smaller(first: Encoded, second: Encoded) -> Encoded {
    core::cmp::min_by_key(first, second, |it| it.stored.len())
}
