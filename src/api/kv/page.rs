//! Pages of a folder.

use std::{fmt::Display, ops::ControlFlow, time::Instant};

use axum::response::Response;
use bytes::Bytes;
use hyper::header::{HeaderValue, LINK};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::{
    context::Context,
    decode,
    entry::{Values, write_entry_as},
    formats::FolderWriter,
    problem::Failure,
};
use crate::{
    api::{
        codec::{
            range_writer::ListFormat as _,
            write::{self, Array, Object},
        },
        listen::panics::run_blocking,
    },
    base::{error::ApiError, kubernetes::plain_bytes, proto::etcdserverpb::RangeRequest},
    service::{Count, NameFilter, RangeRead, read_error},
    store::mvcc::{KeyValueRef, LevelEntry, MvccError},
};

/// A page ends when its keys and values reach this size, in bytes. The last pair may exceed the limit.
const FOLDER_PAGE_BYTES_MAX: usize = 1 << 20;
/// Memory that is reserved for a page, in bytes: for its keys and values, and for the text of the response.
const PAGE_MEMORY_BYTES: usize = 3 << 20;
/// Maximum size of the header `link`, in bytes. If the body also contains the link, a larger header is omitted, because
/// clients and proxies refuse it.
const LINK_HEADER_BYTES_MAX: usize = 2 << 10;
/// Characters that clients send in a query, although a URL must not contain them. All non-ASCII bytes are encoded too.
const NOT_IN_QUERY: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'<')
    .add(b'>')
    .add(b'[')
    .add(b'\\')
    .add(b']')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');
/// Number of keys that are read from the cursor at a time.
const STEP_KEYS: usize = 1_000;
/// Size of the largest value that the first attempt of a page can decode, in bytes.
const FIRST_DECODED_BYTES: usize = 64 << 10;

/// Content of a page.
#[derive(Clone)]
pub(super) enum Content {
    /// The entry of each key. `count`, the number of keys on all pages, is unknown in a search.
    Entries { values: Values, with_count: bool },
    /// The entries of one level, and the names of its subfolders.
    Level { prefix_bytes: usize, delimiter: Bytes, values: Values },
    /// The keys in another format.
    Formatted(FolderWriter),
}

/// A page as text.
struct Page {
    text: Vec<u8>,
    /// Store revision of the data in the page.
    revision: i64,
    /// Query of the next page.
    next: Option<String>,
}

/// Writes the entries of a page.
struct EntryWriter {
    values: Values,
    /// Size of the largest value that the reserved memory can decode, in bytes.
    value_bytes_max: usize,
    /// Size of a value that exceeds this limit, in bytes. The page is then incomplete, and must be discarded.
    skipped_bytes: Option<usize>,
}

impl EntryWriter {
    /// Writes an entry. Returns the bytes that it adds to the size of the page.
    fn write(&mut self, out: &mut Vec<u8>, kv: KeyValueRef<'_>) -> usize {
        let value_bytes = if self.values.are_decoded() { plain_bytes(kv.value) } else { kv.value.len() };
        if self.values.are_decoded() && value_bytes > self.value_bytes_max {
            self.skipped_bytes = Some(value_bytes);
            return FOLDER_PAGE_BYTES_MAX;
        }
        let start = out.len();
        write_entry_as(out, kv, self.values);
        let decoded_bytes = if self.values.are_decoded() { out.len() - start } else { 0 };
        decoded_bytes.max(kv.key.len() + value_bytes)
    }
}

/// Returns a page of the keys that pass a filter.
pub(super) async fn page(
    context: Context<'_>,
    request: RangeRequest,
    filter: NameFilter,
    content: Content,
) -> Result<Response, Failure> {
    context.call.record.request_parsed();
    context.call.record.range(&request);
    let json = HeaderValue::from_static("application/json");
    let (content_type, is_next_in_body, values) = match &content {
        Content::Formatted(writer) => (writer.content_type(), false, Values::Raw),
        Content::Entries { values, .. } | Content::Level { values, .. } => (json, true, *values),
    };
    // The size of a value is known only once it is read, so the read is repeated with enough memory to decode it.
    let mut value_bytes_max = FIRST_DECODED_BYTES;
    let page = loop {
        let decode_bytes = if values.are_decoded() { decode::memory_bytes(value_bytes_max) } else { 0 };
        context.call.memory.reserve(PAGE_MEMORY_BYTES.saturating_add(decode_bytes)).await?;
        let read =
            context.api.services.kv.open_range(&context.call.caller, &request, filter.clone(), Count::Exact).await?;
        context.call.record.request_executed(Some(&read.header));
        let (is_long, query, content) = (read.is_long || values.are_decoded(), context.query(), content.clone());
        let write = move || {
            let mut entries = EntryWriter { values, value_bytes_max, skipped_bytes: None };
            content.write(read, &query, &mut entries).map(|page| (page, entries.skipped_bytes))
        };
        let (page, skipped_bytes) = if is_long { run_blocking(write).await? } else { write()? };
        let Some(bytes) = skipped_bytes else { break page };
        value_bytes_max = bytes.max(value_bytes_max.saturating_mul(2));
        // Requests that hold memory while they wait for more could deadlock.
        context.call.memory.release();
    };
    let mut response = context.respond(content_type, page.text, page.revision);
    set_link(&mut response, page.next, is_next_in_body)?;
    Ok(response)
}

/// Adds the header that links to the next page, if there is one.
pub(super) fn set_link(response: &mut Response, next: Option<String>, is_next_in_body: bool) -> Result<(), ApiError> {
    if let Some(next) = next.filter(|next| !is_next_in_body || next.len() <= LINK_HEADER_BYTES_MAX) {
        let link = HeaderValue::try_from(format!("<{next}>; rel=\"next\""))
            .map_err(|error| ApiError::Internal(format!("failed to write the link to the next page: {error}")))?;
        response.headers_mut().insert(LINK, link);
    }
    Ok(())
}

impl Content {
    fn write(&self, mut read: RangeRead, query: &str, entries: &mut EntryWriter) -> Result<Page, ApiError> {
        let began = Instant::now();
        let page = self.write_page(&mut read, query, entries).map_err(read_error);
        read.timer.end(began, page.is_ok());
        page
    }

    fn write_page(&self, read: &mut RangeRead, query: &str, entries: &mut EntryWriter) -> Result<Page, MvccError> {
        let (mut text, revision) = (Vec::new(), read.cursor.revision());
        if let Content::Formatted(writer) = self {
            let mut writer = writer.at(revision);
            read_pairs(read, &mut |kv| {
                writer.pair(&mut text, kv);
                kv.key.len() + kv.value.len()
            })?;
            let next = next_query(read, query);
            writer.end_page(&mut text, read.cursor.more_and_count().1, next.as_deref());
            return Ok(Page { text, revision, next });
        }
        let mut page = Object::begin(&mut text);
        write::number(page.name("revision"), revision);
        if !matches!(self, Content::Entries { with_count: false, .. }) {
            write::number(page.name("count"), read.cursor.more_and_count().1);
        }
        let mut keys = Array::begin(page.name("keys"));
        match self {
            Content::Level { prefix_bytes, delimiter, .. } => {
                let mut write_key = |kv: KeyValueRef<'_>| entries.write(keys.item(), kv);
                let folders = read_level(read, *prefix_bytes, delimiter, &mut write_key)?;
                keys.end();
                let mut names = Array::begin(page.name("folders"));
                let texts = folders.iter().filter_map(|folder| str::from_utf8(folder).ok());
                texts.for_each(|folder| write::string(names.item(), folder));
                names.end();
                let mut binary = folders.iter().filter(|folder| str::from_utf8(folder).is_err()).peekable();
                if binary.peek().is_some() {
                    let mut names = Array::begin(page.name("folders64"));
                    binary.for_each(|folder| write::bytes(names.item(), folder));
                    names.end();
                }
            }
            Content::Entries { .. } => {
                read_pairs(read, &mut |kv| entries.write(keys.item(), kv))?;
                keys.end();
            }
            Content::Formatted(_) => {}
        }
        let next = next_query(read, query);
        page.string("next", next.as_deref().unwrap_or_default());
        page.end();
        text.push(b'\n');
        Ok(Page { text, revision, next })
    }
}

/// Visits the keys of a page. `visit` returns the size of the entry.
fn read_pairs(read: &mut RangeRead, visit: &mut dyn FnMut(KeyValueRef<'_>) -> usize) -> Result<(), MvccError> {
    let mut bytes = 0;
    while read.cursor.next_chunk_while(STEP_KEYS, &mut |kv| count_bytes(&mut bytes, visit(kv)))? {
        if bytes >= FOLDER_PAGE_BYTES_MAX {
            return read.cursor.end_page();
        }
    }
    Ok(())
}

/// Visits the keys of one level. Returns the names of its subfolders.
fn read_level(
    read: &mut RangeRead,
    prefix_bytes: usize,
    delimiter: &[u8],
    visit: &mut dyn FnMut(KeyValueRef<'_>) -> usize,
) -> Result<Vec<Vec<u8>>, MvccError> {
    let (mut folders, mut bytes) = (Vec::new(), 0);
    read.cursor.read_level(prefix_bytes, delimiter, &mut |entry| match entry {
        LevelEntry::Pair(kv) => count_bytes(&mut bytes, visit(kv)),
        LevelEntry::Folder(name) => {
            folders.push(name.to_vec());
            count_bytes(&mut bytes, name.len())
        }
    })?;
    Ok(folders)
}

/// Adds the size of an entry. Breaks when the page is full.
fn count_bytes(bytes: &mut usize, entry_bytes: usize) -> ControlFlow<()> {
    *bytes += entry_bytes;
    if *bytes < FOLDER_PAGE_BYTES_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}

/// Returns the query of the next page, or `None` after the last page.
fn next_query(read: &RangeRead, query: &str) -> Option<String> {
    let (_, count) = read.cursor.more_and_count();
    let token = read.page_tokens.as_ref()?.encode(read.cursor.page_end()?, count);
    Some(query_with_token(query, token))
}

/// Returns a query with another value of `continue`, in characters that are valid in a URL and in a header.
pub(super) fn query_with_token(query: &str, token: impl Display) -> String {
    let others = query.split('&').filter(|pair| !pair.is_empty() && pair.split('=').next() != Some("continue"));
    let next: String = others.flat_map(|pair| [pair, "&"]).collect();
    format!("?{}continue={token}", utf8_percent_encode(&next, NOT_IN_QUERY))
}
