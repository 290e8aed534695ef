//! Reads the variables of OpenTelemetry's specification.
//!
//! Platforms set them for all programs. They therefore rank below every other source, and an unusable value causes a
//! warning instead of an error.
//!
//! The SDK reads the variables for headers, batches and span limits itself. It lacks most of the others. It also does not
//! decode attributes, traces every request if it does not know a sampler, and repeats an invalid URL with its password.

use std::{ops::RangeInclusive, str::FromStr, time::Duration};

use clap::Command;
use hyper::Uri;
use percent_encoding::percent_decode_str;

use super::{Assignment, Merger, Origin, Variables, names::find_target};
use crate::{
    base::config::TracingConfig,
    server::flags::settings::tracing::{SAMPLING_RATE_MAX, endpoint},
};

const ENABLE: &str = "enable-distributed-tracing";
const ADDRESS: &str = "distributed-tracing-address";
const CA_FILE: &str = "distributed-tracing-trusted-ca-file";
/// The specified values of `OTEL_TRACES_EXPORTER` other than `otlp`.
const OTHER_EXPORTERS: [&str; 4] = ["none", "console", "logging", "zipkin"];
const SAMPLERS: [&str; 6] = [
    "always_on",
    "always_off",
    "traceidratio",
    "parentbased_always_on",
    "parentbased_always_off",
    "parentbased_traceidratio",
];
const BATCH_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
const MILLIS: RangeInclusive<u64> = 0..=i32::MAX as u64;

/// A variable that is not empty.
#[derive(Clone)]
struct Variable {
    name: String,
    value: String,
}

impl Variable {
    /// Returns the items of a list that are not empty.
    fn items(&self) -> impl Iterator<Item = &str> {
        self.value.split(',').map(str::trim).filter(|item| !item.is_empty())
    }

    /// Returns a URL without its query, which can contain a secret.
    fn without_query(&self) -> &str {
        self.value.split('?').next().unwrap_or_default()
    }
}

/// Sets each unset tracing flag from its variable. Returns the settings that have no flag.
pub(super) fn read<'a>(merger: &mut Merger<'a>, command: &'a Command, variables: &Variables) -> TracingConfig {
    let mut reader = Reader { merger, command, variables, config: TracingConfig::default() };
    if reader.read_destination() {
        reader.read_connection();
        reader.read_requests();
        reader.read_resource();
        reader.read_sampling();
    }
    reader.config
}

/// Adds the result of [`read`] to the settings of the flags.
pub(super) fn complete(of_flags: TracingConfig, of_variables: &TracingConfig) -> TracingConfig {
    let TracingConfig { endpoint, trusted_ca, service_name, samples_per_million, .. } = of_flags;
    TracingConfig { endpoint, trusted_ca, service_name, samples_per_million, ..of_variables.clone() }
}

struct Reader<'r, 'a> {
    merger: &'r mut Merger<'a>,
    command: &'a Command,
    variables: &'r Variables,
    config: TracingConfig,
}

impl Reader<'_, '_> {
    /// Selects the collector. Returns true if traces are on.
    fn read_destination(&mut self) -> bool {
        let has_own_address = self.merger.get(ADDRESS).is_some_and(|own| !own.value.is_empty());
        let own_choice = self.merger.get(ENABLE).map(|own| !own.is_false()).or(has_own_address.then_some(true));
        let address =
            self.of_exporter("ENDPOINT").filter(|address| self.set(ADDRESS, address, address.without_query()));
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
        self.config.is_optional = true;
        // The URL for traces is complete. The one for all signals gets a path.
        let is_complete = address.name.contains("TRACES") && address.value.contains("://");
        let url = match is_complete {
            true => endpoint(address.without_query()).map(|_| address.value.clone()),
            false => endpoint(&address.value),
        };
        let Some(url) = url.ok().filter(|url| url.parse::<Uri>().is_ok()) else {
            self.ignore(&address, "expected a URL such as http://localhost:4318, without a user or a password");
            self.set(ENABLE, &address, "false");
            return false;
        };
        self.config.secret_endpoint = Some(url);
        true
    }

    fn switch_that_disables(&mut self) -> Option<Variable> {
        let disabled =
            self.get("OTEL_SDK_DISABLED").filter(|switch| self.words(switch, &["true", "false"]) == ["true"]);
        disabled.or_else(|| {
            let variable = self.get("OTEL_TRACES_EXPORTER")?;
            let has_otlp = self.words(&variable, &["otlp", "none"]).contains(&"otlp");
            let is_other = |item: &str| OTHER_EXPORTERS.iter().any(|other| other.eq_ignore_ascii_case(item));
            (!has_otlp && variable.items().any(is_other)).then_some(variable)
        })
    }

    fn read_connection(&mut self) {
        if let Some(ca) = self.of_exporter("CERTIFICATE") {
            self.config.is_ca_optional = self.set(CA_FILE, &ca, &ca.value);
            self.config.is_optional |= self.config.is_ca_optional;
        }
        match (self.of_exporter("CLIENT_CERTIFICATE"), self.of_exporter("CLIENT_KEY")) {
            (Some(cert), Some(key)) => {
                self.config.identity = Some((cert.value.into(), key.value.into()));
                self.config.is_optional = true;
            }
            (Some(one), None) | (None, Some(one)) => self.ignore(&one, "set both a client certificate and its key"),
            (None, None) => {}
        }
    }

    fn read_requests(&mut self) {
        if let Some(protocol) = self.of_exporter("PROTOCOL") {
            self.words(&protocol, &["http/protobuf"]);
        }
        if let Some(compression) = self.of_exporter("COMPRESSION") {
            self.config.compresses = self.words(&compression, &["gzip", "none"]) == ["gzip"];
        }
        // A batch is one request, so both timeouts limit it. The specification defines 0 as no limit.
        let (of_request, of_batch) = (self.of_exporter("TIMEOUT"), self.get("OTEL_BSP_EXPORT_TIMEOUT"));
        let default = self.config.timeout;
        let mut timeout = |variable, default| match self.number(variable, MILLIS) {
            Some(0) => Duration::from_millis(*MILLIS.end()),
            millis => millis.map_or(default, Duration::from_millis),
        };
        self.config.timeout = timeout(of_request, default).min(timeout(of_batch, BATCH_TIMEOUT_DEFAULT));
    }

    fn read_resource(&mut self) {
        const SERVICE_NAME: &str = "distributed-tracing-service-name";
        if let Some(name) = self.get("OTEL_SERVICE_NAME") {
            self.set(SERVICE_NAME, &name, &name.value);
        }
        let Some(variable) = self.get("OTEL_RESOURCE_ATTRIBUTES") else { return };
        // As the specification requires, one error discards all attributes.
        let Some(attributes) = variable.items().map(parse_pair).collect::<Option<Vec<_>>>() else {
            return self.ignore(&variable, "expected pairs such as team=shop,zone=eu%20west");
        };
        if let Some((_, name)) = attributes.iter().rfind(|(key, value)| key == "service.name" && !value.is_empty()) {
            self.set(SERVICE_NAME, &variable, name);
        }
        self.config.resource = attributes;
    }

    fn read_sampling(&mut self) {
        if let Some(variable) = self.get("OTEL_PROPAGATORS") {
            let propagators = self.words(&variable, &["tracecontext", "baggage", "none"]);
            self.config.joins_traces = propagators.is_empty() || propagators.contains(&"tracecontext");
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
            self.config.is_parent_based = sampler.starts_with("parentbased_");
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
        for item in variable.items() {
            match known.iter().find(|word| word.eq_ignore_ascii_case(item)) {
                Some(word) => words.push(*word),
                None => {
                    let (name, known) = (&variable.name, known.join(" or "));
                    self.merger.warnings.push(format!("{name} has the unsupported value {item:?}: expected {known}"));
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

/// Parses a percent-encoded `key=value`.
fn parse_pair(pair: &str) -> Option<(String, String)> {
    let decoded = |text: &str| percent_decode_str(text.trim()).decode_utf8().ok().map(String::from);
    let (key, value) = pair.split_once('=').filter(|(key, _)| !key.trim().is_empty())?;
    decoded(key).zip(decoded(value))
}
