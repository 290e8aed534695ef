//! Reads one page of a range, with a bound on its size and its duration.
//!
//! A range request limits only the number of keys. If their values are larger than expected, or the network is slow, the
//! client closes the connection and keeps the entries that have arrived.

use std::time::Duration;

use tokio::time::{self, Instant};

use super::{
    connection::{BUFFERED_RESPONSE_BYTES_MAX, Client, next_data},
    error::ClientError,
    messages::decode,
};
use crate::{
    api::{HINT_HEADER, HINT_NO_COUNT},
    base::proto::etcdserverpb::{RangeRequest, RangeResponse},
};

/// Size of the text after which a page ends with the next complete entry, in bytes.
const TEXT_BYTES_MAX: usize = 8 << 20;
/// End of the text of a page that the client has cut off.
const CUT_END: &[u8] = br#"],"more":true}"#;

/// A page of a range.
#[derive(Debug)]
pub(in crate::cli) struct Page {
    /// The count may be missing, because it can cost far more than the page.
    pub(in crate::cli) response: RangeResponse,
    /// True if the client has cut the response off. It then has at least one entry.
    pub(in crate::cli) is_cut: bool,
}

impl Client {
    /// Like [`Client::range`], but may return fewer entries than the limit, and no count.
    pub(in crate::cli) async fn page(&self, request: &RangeRequest) -> Result<Page, ClientError> {
        let mut body = self.open_range(request, &[(HINT_HEADER, HINT_NO_COUNT)]).await?.into_body();
        // Long-running commands give up a request after the failover time.
        let mut text = PageText::new(self.failover_time() / 2);
        let receive = async {
            while !text.is_cut
                && let Some(chunk) = next_data(&mut body).await?
            {
                text.append(&chunk)?;
            }
            Ok::<_, ClientError>(())
        };
        time::timeout(self.timeout(), receive).await.map_err(|_| self.timed_out(self.timeout()))??;
        drop(body);
        text.decode()
    }
}

/// The JSON of a page, as far as it has arrived.
struct PageText {
    text: Vec<u8>,
    deadline: Instant,
    is_cut: bool,
}

impl PageText {
    fn new(duration_max: Duration) -> PageText {
        PageText { text: Vec::new(), deadline: Instant::now() + duration_max, is_cut: false }
    }

    fn append(&mut self, chunk: &[u8]) -> Result<(), ClientError> {
        let chunk_start = self.text.len();
        if chunk_start + chunk.len() > BUFFERED_RESPONSE_BYTES_MAX {
            return Err(ClientError::InvalidResponse(format!("an entry exceeds {BUFFERED_RESPONSE_BYTES_MAX} bytes")));
        }
        self.text.extend_from_slice(chunk);
        let is_full = self.text.len() > TEXT_BYTES_MAX || Instant::now() > self.deadline;
        // An entry has only numbers and base64, so each brace in the list begins or ends one.
        if is_full && let Some(brace) = memchr::memrchr(b'{', chunk) {
            self.cut_before(chunk_start + brace);
        }
        Ok(())
    }

    /// Ends the text before the object that begins at `start`, unless that is the header or the first entry.
    fn cut_before(&mut self, start: usize) {
        let earlier = self.text[..start].trim_ascii_end().strip_suffix(b",");
        if let Some(end) = earlier.map(<[u8]>::len) {
            self.text.truncate(end);
            self.text.extend_from_slice(CUT_END);
            self.is_cut = true;
        }
    }

    fn decode(self) -> Result<Page, ClientError> {
        Ok(Page { response: decode(&self.text)?, is_cut: self.is_cut })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const LIMIT: Duration = Duration::from_secs(1);
    const COMPACT: &str =
        r#"{"header":{"revision":"7"},"kvs":[{"key":"YQ=="},{"key":"Yg=="},{"key":"Yw=="}],"count":"3"}"#;

    /// Passes chunks to a page until it is cut.
    fn receive<'a>(mut text: PageText, chunks: impl IntoIterator<Item = &'a [u8]>) -> Page {
        for chunk in chunks {
            if !text.is_cut {
                text.append(chunk).unwrap();
            }
        }
        text.decode().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_small_page_that_arrives_in_time_is_whole() {
        let page = receive(PageText::new(LIMIT), COMPACT.as_bytes().chunks(1));
        assert_eq!(
            (page.is_cut, page.response.more, page.response.kvs.len(), page.response.count),
            (false, false, 3, 3)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_page_ends_after_a_complete_entry_wherever_its_chunks_end() {
        // etcd's gateway may add spaces.
        for json in [COMPACT.to_owned(), COMPACT.replace(',', ", ")] {
            for chunk_bytes in 1..=json.len() {
                let text = PageText::new(LIMIT);
                time::advance(2 * LIMIT).await;
                let Page { response, is_cut } = receive(text, json.as_bytes().chunks(chunk_bytes));
                let keys = Vec::from_iter(response.kvs.iter().flat_map(|entry| entry.key.to_vec()));
                assert!(is_cut && response.more && (keys == b"a" || keys == b"ab"), "{chunk_bytes}: {response:?}");
                assert_eq!(response.header.unwrap().revision, 7);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_page_ends_with_the_entry_that_exceeds_the_size() {
        for (value_bytes, entries, expected) in
            [(TEXT_BYTES_MAX / 4, 6, (true, 4)), (TEXT_BYTES_MAX + 4, 1, (false, 1))]
        {
            let entry = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(value_bytes));
            let json = format!(r#"{{"header":{{}},"kvs":[{}]}}"#, vec![entry; entries].join(","));
            let page = receive(PageText::new(LIMIT), json.as_bytes().chunks(64 << 10));
            assert_eq!((page.is_cut, page.response.kvs.len()), expected);
        }
    }
}
