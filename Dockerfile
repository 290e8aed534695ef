# syntax=docker/dockerfile:1
# docker build --build-arg REVGATE_BUILD="$(git rev-parse --short HEAD)" -t revgate .
# docker run -p 2379:2379 -v revgate-data:/data -e REVGATE_ROOT_PASSWORD=secret revgate

# .ci/release reads the version of Rust from this line.
FROM rust:1.100.1-bookworm AS build
WORKDIR /src
COPY . .
# The id that `revgate --version` prints. The context has no git history, so the default is `unknown`.
ARG REVGATE_BUILD
# A static binary: the image needs no libraries. Naming the target keeps the flag away from build scripts and macros.
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    host=$(rustc -vV | sed -n 's/^host: //p') && \
    RUSTFLAGS='-C target-feature=+crt-static' cargo build --profile dist --locked --bin revgate --target "$host" && \
    install --strip -D "${CARGO_TARGET_DIR:-target}/$host/dist/revgate" /out/bin/revgate && \
    ln -s revgate /out/bin/etcd && mkdir /out/data

# .ci/release builds the following stages for two platforms without emulation, so they must run no command.
FROM scratch AS image
# The link `etcd` is the command of kubeadm's static pod.
COPY --from=build /out/bin/ /usr/local/bin/
ENV PATH=/usr/local/bin
# The continuous backup verifies the certificate of its bucket with these CAs.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
# A new volume takes its owner from this directory.
COPY --from=build --chown=65532:65532 /out/data /data
USER 65532:65532
VOLUME /data
EXPOSE 2379
# SIGTERM drains: requests in flight are answered, streams are ended, everything is flushed.
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/revgate"]
CMD ["serve", "--data-dir", "/data", "--listen-client-urls", "http://0.0.0.0:2379"]

# The variant for kubeadm, whose keys only root can read: docker build --target etcd -t REPOSITORY/etcd:VERSION .
FROM image AS etcd
USER 0:0

# The last stage is the default.
FROM image
