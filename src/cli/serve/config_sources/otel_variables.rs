//! Reads the variables of OpenTelemetry's specification.
//!
//! Platforms set them for all programs. They therefore rank below every other source, and an unusable value causes a
//! warning instead of an error. The library reads the variables for headers and for the limits of a span itself.

use std::{ops::RangeInclusive, str::FromStr, time::Duration};

use clap::Command;
use percent_encoding::percent_decode_str;

use super::{Assignment, Merger, Origin, Variables, names::find_target};
use crate::{
    cli::serve::settings::tracing::{SAMPLING_RATE_MAX, endpoint},
    config::TraceOptions,
};

const ENABLE: &str = "enable-distributed-tracing";
const ADDRESS: &str = "distributed-tracing-address";
const CA_FILE: &str = "distributed-tracing-trusted-ca-file";
const SAMPLERS: [&str; 6] = [
    "always_on",
    "always_off",
    "traceidratio",
    "parentbased_always_on",
    "parentbased_always_off",
    "parentbased_traceidratio",
];
/// The library allocates its whole queue at the start.
const SPANS: RangeInclusive<usize> = 1..=65_536;
const MILLIS: RangeInclusive<u64> = 0..=i32::MAX as u64;

/// A variable that is not empty.
#[derive(Clone)]
struct Variable {
    name: String,
    value: String,
}

/// Adds the settings that no other source has set, and returns those that have no flag.
pub(super) fn read<'a>(merger: &mut Merger<'a>, command: &'a Command, variables: &Variables) -> TraceOptions {
    let mut reader = Reader { merger, command, variables, options: TraceOptions::default() };
    if reader.read_destination() {
        reader.read_connection();
        reader.read_resource();
        reader.read_sampling();
        reader.read_batches();
    }
    reader.options
}

struct Reader<'r, 'a> {
    merger: &'r mut Merger<'a>,
    command: &'a Command,
    variables: &'r Variables,
    options: TraceOptions,
}

impl Reader<'_, '_> {
    /// Selects the collector. Returns true if traces are on.
    fn read_destination(&mut self) -> bool {
        let has_own_address = self.merger.get(ADDRESS).is_some_and(|own| !own.value.is_empty());
        let own_choice = self.merger.get(ENABLE).map(|own| !own.is_false()).or(has_own_address.then_some(true));
        let address = self.of_exporter("ENDPOINT").filter(|address| self.set(ADDRESS, address, &address.value));
        if !own_choice.unwrap_or(address.is_some()) {
            return false;
        }
        if let Some(switch) = self.switch_that_disables() {
            if own_choice.is_none() {
                self.set(ENABLE, &switch, "false");
                return false;
            }
            self.ignore(&switch, "revgate's own settings turn traces on");
        }
        let Some(address) = address else { return true };
        self.options.is_optional = true;
        if let Err(problem) = endpoint(&address.value) {
            self.ignore(&address, &problem);
            self.set(ENABLE, &address, "false");
            return false;
        }
        if address.name.contains("TRACES") && address.value.contains("://") {
            self.options.endpoint = Some(address.value);
        }
        true
    }

    fn switch_that_disables(&mut self) -> Option<Variable> {
        let disabled =
            self.get("OTEL_SDK_DISABLED").filter(|switch| self.words(switch, &["true", "false"]) == ["true"]);
        disabled.or_else(|| {
            let variable = self.get("OTEL_TRACES_EXPORTER")?;
            let exporters = self.words(&variable, &["otlp", "none", "console", "logging", "zipkin"]);
            (!exporters.is_empty() && !exporters.contains(&"otlp")).then_some(variable)
        })
    }

    fn read_connection(&mut self) {
        if let Some(ca) = self.of_exporter("CERTIFICATE") {
            self.options.is_optional |= self.set(CA_FILE, &ca, &ca.value);
        }
        match (self.of_exporter("CLIENT_CERTIFICATE"), self.of_exporter("CLIENT_KEY")) {
            (Some(cert), Some(key)) => {
                self.options.identity = Some((cert.value.into(), key.value.into()));
                self.options.is_optional = true;
            }
            (Some(one), None) | (None, Some(one)) => self.ignore(&one, "set both a client certificate and its key"),
            (None, None) => {}
        }
        if let Some(protocol) = self.of_exporter("PROTOCOL") {
            self.words(&protocol, &["http/protobuf"]);
        }
        if let Some(compression) = self.of_exporter("COMPRESSION") {
            self.options.compresses = self.words(&compression, &["gzip", "none"]) == ["gzip"];
        }
        match self.number(self.of_exporter("TIMEOUT"), MILLIS) {
            // The specification defines 0 as no limit.
            Some(0) => self.options.timeout = Duration::from_millis(*MILLIS.end()),
            Some(millis) => self.options.timeout = Duration::from_millis(millis),
            None => {}
        }
    }

    fn read_resource(&mut self) {
        const SERVICE_NAME: &str = "distributed-tracing-service-name";
        if let Some(name) = self.get("OTEL_SERVICE_NAME") {
            self.set(SERVICE_NAME, &name, &name.value);
        }
        let Some(variable) = self.get("OTEL_RESOURCE_ATTRIBUTES") else { return };
        let Some(attributes) = parse_attributes(&variable.value) else {
            return self.ignore(&variable, "expected pairs such as team=shop,zone=eu%20west");
        };
        if let Some((_, name)) = attributes.iter().rfind(|(key, value)| key == "service.name" && !value.is_empty()) {
            self.set(SERVICE_NAME, &variable, name);
        }
        self.options.resource = attributes;
    }

    fn read_sampling(&mut self) {
        if let Some(variable) = self.get("OTEL_PROPAGATORS") {
            let propagators = self.words(&variable, &["tracecontext", "baggage", "none"]);
            self.options.joins_traces = propagators.is_empty() || propagators.contains(&"tracecontext");
        }
        let Some(variable) = self.get("OTEL_TRACES_SAMPLER") else { return };
        let [sampler] = self.words(&variable, &SAMPLERS)[..] else { return };
        let share = match sampler.trim_start_matches("parentbased_") {
            "always_on" => 1.0,
            "always_off" => 0.0,
            _ => self.number(self.get("OTEL_TRACES_SAMPLER_ARG"), 0.0..=1.0).unwrap_or(1.0),
        };
        let rate = (share * f64::from(SAMPLING_RATE_MAX)).round() as u32;
        if self.set("distributed-tracing-sampling-rate", &variable, &rate.to_string()) {
            self.options.is_parent_based = sampler.starts_with("parentbased_");
        }
    }

    fn read_batches(&mut self) {
        if let Some(spans) = self.number(self.get("OTEL_BSP_MAX_QUEUE_SIZE"), SPANS) {
            self.options.queue_spans_max = spans;
        }
        if let Some(spans) = self.number(self.get("OTEL_BSP_MAX_EXPORT_BATCH_SIZE"), SPANS) {
            self.options.batch_spans_max = spans;
        }
        if let Some(millis) = self.number(self.get("OTEL_BSP_SCHEDULE_DELAY"), MILLIS) {
            // Without a delay, the export thread would never rest.
            self.options.batch_delay_max = Duration::from_millis(millis.max(10));
        }
    }

    fn get(&self, name: &str) -> Option<Variable> {
        let value = self.variables.get(name)?.to_string_lossy().trim().to_owned();
        (!value.is_empty()).then(|| Variable { name: name.to_owned(), value })
    }

    /// Returns an option of the exporter. The variable for traces overrides the one for all signals.
    fn of_exporter(&self, option: &str) -> Option<Variable> {
        let for_traces = self.get(&format!("OTEL_EXPORTER_OTLP_TRACES_{option}"));
        for_traces.or_else(|| self.get(&format!("OTEL_EXPORTER_OTLP_{option}")))
    }

    /// Returns the items of a list that are `known`, in any letter case. Warns of the others.
    fn words(&mut self, variable: &Variable, known: &[&'static str]) -> Vec<&'static str> {
        let mut words = Vec::new();
        for item in variable.value.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            match known.iter().find(|word| word.eq_ignore_ascii_case(item)) {
                Some(word) => words.push(*word),
                None => {
                    let (name, known) = (&variable.name, known.join(", "));
                    self.merger.warnings.push(format!("{item:?} in {name} is ignored: revgate supports {known}"));
                }
            }
        }
        words
    }

    fn number<N>(&mut self, variable: Option<Variable>, range: RangeInclusive<N>) -> Option<N>
    where
        N: FromStr + PartialOrd + std::fmt::Display,
    {
        let variable = variable?;
        let number = variable.value.parse().ok().filter(|number| range.contains(number));
        if number.is_none() {
            self.ignore(&variable, &format!("expected a number from {} to {}", range.start(), range.end()));
        }
        number
    }

    /// Sets a flag, unless another source has set it. Returns true if the value takes effect.
    fn set(&mut self, flag: &str, source: &Variable, value: &str) -> bool {
        let Some(target) = find_target(self.command, flag).filter(|_| self.merger.get(flag).is_none()) else {
            return false;
        };
        self.merger.add(&[Assignment::new(flag, target, value.into(), Origin::Environment(source.name.clone()))]);
        true
    }

    /// Warns of a variable without its value, which can contain a password.
    fn ignore(&mut self, variable: &Variable, reason: &str) {
        self.merger.warnings.push(format!("{} is ignored: {reason}", variable.name));
    }
}

/// Parses percent-encoded `key=value` pairs. As the specification requires, one error discards all of them.
fn parse_attributes(text: &str) -> Option<Vec<(String, String)>> {
    let decoded = |text: &str| percent_decode_str(text.trim()).decode_utf8().ok().map(String::from);
    let attribute = |pair: &str| {
        let (key, value) = pair.split_once('=').filter(|(key, _)| !key.trim().is_empty())?;
        decoded(key).zip(decoded(value))
    };
    text.split(',').filter(|pair| !pair.trim().is_empty()).map(attribute).collect()
}
