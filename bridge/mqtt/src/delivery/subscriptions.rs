//! The subscriptions of one client, sorted by filter and grouped into pages.
//!
//! A page is stored as one record, so a SUBSCRIBE rewrites at most [`PAGE_SIZE`] subscriptions
//! however many the client has. Page 0 is part of the session's own record.

use super::groups::is_shared;
use super::replay;
use weir_packet::filters::{Options, is_match, memory_bytes};
use weir_packet::lazy_box::LazyBox;

pub(super) const PAGE_SIZE: u8 = 100;

#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    sorted: Vec<Subscribed>,
    /// Pages from number 1 on. Most clients have none.
    pages: LazyBox<Vec<Page>>,
    /// Subscriptions in page 0.
    first_page_count: u8,
    memory_bytes: u32,
}

#[derive(Debug)]
pub(super) struct Subscribed {
    /// The filter as the client wrote it, with any `$share` or `$replay` prefix.
    pub path: Box<str>,
    pub options: Options,
    pub page: u16,
}

#[derive(Clone, Copy, Debug, Default)]
struct Page {
    count: u8,
    is_dirty: bool,
}

impl Subscriptions {
    pub fn len(&self) -> usize {
        self.sorted.len()
    }

    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes as usize
    }

    pub fn iter(&self) -> impl Iterator<Item = &Subscribed> {
        self.sorted.iter()
    }

    pub fn get(&self, path: &str) -> Option<Options> {
        self.find(path).ok().map(|at| self.sorted[at].options)
    }

    /// The subscriptions that match a topic, without shared ones. Checks each of them.
    pub fn matching(&self, topic: &str) -> impl Iterator<Item = &Subscribed> {
        self.iter()
            .filter(move |one| !is_shared(&one.path) && is_match(replay::filter(&one.path), topic))
    }

    /// Adds a subscription, or changes its options. `page` is where a stored one was found.
    pub fn insert(&mut self, path: &str, options: Options, page: Option<u16>) {
        match self.find(path) {
            Ok(at) => {
                let changed = std::mem::replace(&mut self.sorted[at].options, options) != options;
                if changed {
                    self.change_page(self.sorted[at].page, 0);
                }
            }
            Err(at) => {
                let page = page.unwrap_or_else(|| self.page_with_space());
                self.change_page(page, 1);
                self.memory_bytes += memory_bytes(path) as u32;
                // Most clients have one or two, and a vector starts with room for four.
                self.sorted.reserve_exact(usize::from(self.sorted.len() < 4));
                self.sorted.insert(at, Subscribed { path: path.into(), options, page });
            }
        }
    }

    pub fn remove(&mut self, path: &str) -> Option<Options> {
        let removed = self.sorted.remove(self.find(path).ok()?);
        self.change_page(removed.page, -1);
        self.memory_bytes -= memory_bytes(path) as u32;
        Some(removed.options)
    }

    /// The number of pages besides page 0.
    pub fn pages_count(&self) -> u16 {
        self.pages.len() as u16
    }

    /// The pages besides page 0 that have changed since they were last stored.
    pub fn dirty_pages(&self) -> impl Iterator<Item = u16> {
        (1..).zip(self.pages.iter()).filter(|(_, page)| page.is_dirty).map(|(number, _)| number)
    }

    pub fn set_dirty(&mut self, is_dirty: bool) {
        self.pages.existing().into_iter().flatten().for_each(|page| page.is_dirty = is_dirty);
    }

    fn find(&self, path: &str) -> Result<usize, usize> {
        self.sorted.binary_search_by(|one| (*one.path).cmp(path))
    }

    fn page_with_space(&self) -> u16 {
        if self.first_page_count < PAGE_SIZE {
            return 0;
        }
        let free = self.pages.iter().position(|page| page.count < PAGE_SIZE);
        free.unwrap_or(self.pages.len()) as u16 + 1
    }

    fn change_page(&mut self, number: u16, by: i8) {
        let Some(at) = usize::from(number).checked_sub(1) else {
            self.first_page_count = self.first_page_count.saturating_add_signed(by);
            return;
        };
        if self.pages.len() <= at {
            self.pages.resize(at + 1, Page { count: 0, is_dirty: true });
        }
        let count = self.pages[at].count.saturating_add_signed(by);
        self.pages[at] = Page { count, is_dirty: true };
    }
}
