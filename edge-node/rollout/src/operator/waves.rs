//! The sizes of the waves of a roll-out, as in `1,10%,100%`.

use std::str::FromStr;

/// Each is the number or the share of all sites that have the order after that wave.
#[derive(Clone, Debug)]
pub struct Waves(Vec<Size>);

#[derive(Clone, Copy, Debug)]
enum Size {
    Sites(usize),
    Percent(usize),
}

impl Waves {
    pub(super) fn all() -> Waves {
        Waves(vec![Size::Percent(100)])
    }
}

impl FromStr for Waves {
    type Err = String;

    fn from_str(text: &str) -> Result<Waves, String> {
        let size = |text: &str| match text.trim().strip_suffix('%') {
            Some(it) => {
                it.trim().parse().ok().filter(|it| (1..=100).contains(it)).map(Size::Percent)
            }
            None => text.trim().parse().ok().filter(|it| *it > 0).map(Size::Sites),
        };
        let sizes: Option<_> = text.split(',').map(size).collect();
        sizes
            .map(Waves)
            .ok_or("expected numbers of sites or percentages, such as 1,10%,100%".into())
    }
}

impl Waves {
    /// Returns the wave of each site, counted from 0. The list is shorter if the last wave does not
    /// reach all sites. Waves that add no site are left out.
    pub(crate) fn assign(&self, sites: usize) -> Vec<usize> {
        let mut waves = Vec::new();
        for size in &self.0 {
            let end = match *size {
                Size::Sites(count) => count.min(sites),
                Size::Percent(percent) => (sites * percent).div_ceil(100),
            };
            waves.resize(end.max(waves.len()), waves.last().map_or(0, |last| last + 1));
        }
        waves
    }
}
