# escape=`
# The image for Windows containers. See docs/reference/builds.md. CI has no Windows machine and does not build this image.
#
#     docker build -f deploy/docker/windows.Dockerfile -t nats-streaming-server .
ARG BASE_IMAGE=docker.io/library/python:3.15-windowsservercore-ltsc2022
FROM ${BASE_IMAGE}
LABEL org.opencontainers.image.title="nats-streaming-server" `
      org.opencontainers.image.version="0.18.0" `
      org.opencontainers.image.licenses="Apache-2.0"
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1
# The base image selects Windows PowerShell, which has no &&.
SHELL ["cmd", "/S", "/C"]
WORKDIR C:\build
COPY requirements/build.txt requirements/runtime.txt requirements/
RUN python -m pip install --require-hashes -r requirements/build.txt && `
    python -m pip install --require-hashes --no-build-isolation -r requirements/runtime.txt
COPY . .
RUN python deploy\docker\install.py && python deploy/docker/components.py C:/
# Relative paths in options are resolved in this directory.
WORKDIR C:\data
VOLUME C:\data
EXPOSE 4222 6222 8222
HEALTHCHECK --interval=30s --timeout=10s --start-period=60s --retries=3 `
    CMD ["curl.exe", "--silent", "--fail", "http://127.0.0.1:8222/healthz?kind=live"]
ENTRYPOINT ["python", "-P", "-m", "server"]
CMD ["-m", "8222"]
