//! The sequence of the table's states.

use crate::checkers::{Document, Field, PossibleStates, SortedMap};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The history that the writer and the readers share. Clones refer to the same history.
#[derive(Clone)]
pub(crate) struct Table(Rc<RefCell<History>>);

#[derive(Default)]
struct History {
    states: Vec<SortedMap>,
    /// The index of the last acknowledged state. At most one state follows it.
    acknowledged: usize,
    unknown_puts: Vec<(Bytes, Document)>,
    /// All documents by their JSON text.
    documents: BTreeMap<Bytes, Document>,
}

impl Table {
    pub(crate) fn empty() -> Table {
        Table(Rc::new(RefCell::new(History { states: vec![SortedMap::new()], ..History::default() })))
    }

    pub(super) fn new_document(&self, field: Option<Field>) -> Document {
        let documents = &mut self.0.borrow_mut().documents;
        let document = Document { id: documents.len(), field };
        documents.insert(document.to_json(), document.clone());
        document
    }

    pub(super) fn document_of(&self, json: &Bytes) -> Option<Document> {
        self.0.borrow().documents.get(json).cloned()
    }

    /// Returns the index of the last acknowledged state.
    pub(super) fn acknowledged(&self) -> usize {
        self.0.borrow().acknowledged
    }

    /// Returns the acknowledged siblings of `key`.
    pub(super) fn siblings(&self, key: &Bytes) -> Vec<Document> {
        self.0.borrow().states[self.acknowledged()].get(key).cloned().unwrap_or_default()
    }

    /// Adds a state in which the keys of `changes` have new siblings.
    pub(super) fn begin_change(&self, changes: SortedMap) {
        let mut history = self.0.borrow_mut();
        let mut next = history.states[history.acknowledged].clone();
        next.extend(changes);
        history.states.push(next);
    }

    pub(super) fn acknowledge_change(&self) {
        self.0.borrow_mut().acknowledged += 1;
    }

    pub(super) fn add_unknown_put(&self, key: Bytes, document: Document) {
        self.0.borrow_mut().unknown_puts.push((key, document));
    }

    pub(super) fn take_unknown_puts(&self) -> Vec<(Bytes, Document)> {
        std::mem::take(&mut self.0.borrow_mut().unknown_puts)
    }

    /// Returns the states from the index `first` on.
    pub(super) fn states_since(&self, first: usize) -> PossibleStates {
        let history = self.0.borrow();
        PossibleStates { states: history.states[first..].to_vec(), unknown_puts: history.unknown_puts.clone() }
    }
}
