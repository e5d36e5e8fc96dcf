"""Options and their checks."""

import pytest
from pydantic import SecretStr, ValidationError

from server.config.models.channel_limits import ChannelLimits
from server.config.models.cluster import ClusterOptions
from server.config.models.model import Options, StoreLimits
from server.config.models.sql import SqlOptions
from server.errors import ConfigError, OptionError


def refusal(**fields: object) -> str:
    """Return the error message for these options."""
    with pytest.raises(OptionError) as caught:
        Options.model_validate(fields)
    return str(caught.value)


@pytest.mark.spec("O23-O28", "O20-O29", "O31-O33", "O82-O85", "O500")
def test_defaults_are_the_documented_ones() -> None:
    options = Options()
    assert options.cluster_id == "test-cluster"
    assert (options.store, options.dir) == ("MEMORY", "")
    assert (options.host, options.port, options.http_port, options.nats_urls) == ("0.0.0.0", 4222, 0, ())
    assert options.limits == StoreLimits(
        max_channels=100, max_subs=1000, max_msgs=1000000, max_bytes=1024000000, max_age_ns=0, max_inactivity_ns=0
    )
    assert (options.hb_interval_ns, options.hb_timeout_ns, options.hb_fail_count) == (30 * 10**9, 10 * 10**9, 10)
    assert options.logtime
    assert {options.stan_debug, options.stan_trace, options.nats_debug, options.nats_trace} == {False}
    assert not options.replace_durable
    assert options.cluster is None


@pytest.mark.spec("O21")
@pytest.mark.parametrize("store", ["file", "FILE", "File"])
def test_store_type_ignores_case(store: str) -> None:
    assert Options.model_validate({"store": store, "dir": "data"}).store == "FILE"


@pytest.mark.spec("O21")
def test_unknown_store_type_is_refused() -> None:
    assert refusal(store="redis") == "unsupported store type: REDIS"


@pytest.mark.spec("O21", "O68")
def test_sql_store_needs_a_driver_and_a_source() -> None:
    """The SQL options are validated only if the store type is SQL."""
    assert refusal(store="sql") == 'sql: unknown driver "" (forgotten import?)'
    sql = SqlOptions.model_validate({"driver": "mysql", "source": SecretStr("nss:pw@/nss_db")})
    assert Options.model_validate({"store": "sql", "sql": sql}).store == "SQL"
    assert Options(sql=SqlOptions(driver="x")).store == "MEMORY"


@pytest.mark.spec("O22")
def test_file_store_needs_a_directory() -> None:
    assert refusal(store="FILE") == "for FILE stores, root directory must be specified"


@pytest.mark.spec("O23-O28")
@pytest.mark.parametrize(
    ("field", "value", "reason"),
    [
        ("max_channels", -1, "max channels limit cannot be negative (-1)"),
        ("max_subs", -2, "max subscriptions limit cannot be negative (-2)"),
        ("max_msgs", -3, "max messages limit cannot be negative (-3)"),
        ("max_bytes", -4, "max bytes limit cannot be negative (-4)"),
        ("max_age_ns", -(10**9), "max age limit cannot be negative (-1s)"),
        ("max_inactivity_ns", -90 * 10**9, "max inactivity limit cannot be negative (-1m30s)"),
    ],
)
def test_limits_cannot_be_negative(field: str, value: int, reason: str) -> None:
    with pytest.raises(OptionError) as caught:
        StoreLimits.model_validate({field: value})
    assert str(caught.value) == reason
    assert caught.value.option == f"--{field.removesuffix('_ns')}"


@pytest.mark.spec("O176")
@pytest.mark.parametrize("name", ["foo..bar", "", "foo*", "a.>.b", "a b"])
def test_invalid_channel_name_in_the_limits_is_refused(name: str) -> None:
    with pytest.raises(OptionError) as caught:
        StoreLimits(channels={"fine": ChannelLimits(), name: ChannelLimits()})
    assert str(caught.value) == f'invalid channel name "{name}"'
    assert caught.value.option == "store_limits.channels"


@pytest.mark.spec("O507", "O472")
def test_more_configured_channels_than_max_channels_are_refused() -> None:
    """Patterns with wildcards do not count, and `max_channels: 0` allows any number."""
    channels = {name: ChannelLimits() for name in ("a", "b", "c", "*", "a.>", ">")}
    with pytest.raises(OptionError) as caught:
        StoreLimits(max_channels=2, channels=channels)
    assert str(caught.value) == "too many channels defined (3). The max channels limit is set to 2"
    assert StoreLimits(max_channels=3, channels=channels).channels == channels
    assert StoreLimits(max_channels=0, channels=channels).channels == channels


@pytest.mark.spec("O177", "B332", "B336")
def test_channel_limits_are_optional_integers_and_negative_means_unlimited() -> None:
    assert ChannelLimits().model_dump() == dict.fromkeys(ChannelLimits.model_fields)
    entry = ChannelLimits(max_subs=0, max_msgs=-1, max_age_ns=7)
    assert (entry.max_subs, entry.max_msgs, entry.max_bytes, entry.max_age_ns) == (0, 0, None, 7)
    for fields in ({"max_msgs": "1"}, {"max_msgs": 1.5}, {"max_channels": 1}):
        with pytest.raises(ValidationError):
            ChannelLimits.model_validate(fields)


def test_invalid_option_raises_a_config_error_with_the_allowed_values() -> None:
    with pytest.raises(ConfigError) as caught:
        Options(port=70000)
    assert str(caught.value) == "option --port must be -1 (random) to 65535, got 70000"


@pytest.mark.spec("B67")
@pytest.mark.parametrize("cluster_id", ["", "a b", "a\tb", "a*", ">", "a..b", ".a", "a.", "a\x00", "\udcff", "a\n"])
def test_cluster_id_must_be_usable_in_subjects(cluster_id: str) -> None:
    assert refusal(cluster_id=cluster_id).startswith("invalid cluster ID ")


@pytest.mark.spec("B11")
@pytest.mark.parametrize("prefix", ["", "a b", "a.*", "a.", ".a"])
def test_discover_prefix_must_be_usable_in_subjects(prefix: str) -> None:
    assert refusal(discover_prefix=prefix).startswith("invalid discover prefix ")


@pytest.mark.spec("B67")
@pytest.mark.parametrize("cluster_id", ["test-cluster", "a.b", "\u00e9t\u00e9", "$x"])
def test_valid_cluster_ids_are_kept_even_with_dots(cluster_id: str) -> None:
    assert Options(cluster_id=cluster_id).cluster_id == cluster_id


@pytest.mark.spec("O31-O33", "O83", "O85")
@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"port": -2}, "option --port must be -1 (random) to 65535, got -2"),
        ({"http_port": 65536}, "option --http_port must be -1 (random) to 65535, got 65536"),
        ({"hb_interval_ns": 0}, "option --hb_interval must be positive, got 0s"),
        ({"hb_timeout_ns": -1}, "option --hb_timeout must be positive, got -1ns"),
        ({"hb_fail_count": -1}, "option --hb_fail_count must be 0 or more, got -1"),
    ],
)
def test_values_out_of_range_are_refused(fields: dict[str, int], reason: str) -> None:
    assert refusal(**fields) == reason


@pytest.mark.spec("O83")
def test_port_zero_is_the_default_port() -> None:
    assert Options(port=0).port == 4222


@pytest.mark.spec("O82")
def test_empty_address_is_the_default_address() -> None:
    assert Options(host="").host == "0.0.0.0"


@pytest.mark.parametrize("field", ["host", "user", "password", "token"])
def test_values_passed_to_nats_must_be_utf8(field: str) -> None:
    options = {"host": "--addr", "user": "--user", "password": "--pass", "token": "--auth"}
    assert refusal(**{field: "x\udcff"}) == f"option {options[field]} must be valid UTF-8"


@pytest.mark.spec("O86", "O302", "O301")
def test_monitoring_is_either_http_or_https_with_a_certificate() -> None:
    both = "Can't start monitoring: can't specify both HTTP (8222) and HTTPs (8223) ports"
    assert refusal(http_port=8222, https_port=8223, https_cert="c", https_key="k") == both
    missing = "Can't start monitoring: TLS cert and key required for HTTPS"
    for given in ({}, {"https_cert": "c"}, {"https_key": "k"}):
        assert refusal(https_port=8223, **given) == missing
    assert Options(http_port=8222, nats_urls=("nats://localhost:4222",)).http_port == 8222
    assert refusal(https_port=70000).startswith("option --https_port must be -1 (random) to 65535")


@pytest.mark.spec("O107", "O194")
def test_sizes_of_log_files_are_not_negative() -> None:
    assert refusal(log_size_limit=-1) == "option --log_size_limit must be 0 or more, got -1"
    assert refusal(log_files_max=-1) == "option logfile_max_num must be 0 or more, got -1"


@pytest.mark.spec("O193")
def test_json_logging_is_refused_with_syslog_unless_a_log_file_is_set() -> None:
    for target in ({"syslog": True}, {"remote_syslog": "udp://h:1"}):
        assert refusal(log_json=True, **target) == "option --log_json cannot be combined with syslog"
        assert Options.model_validate({"log_json": True, "log_file": "f", **target}).log_json


@pytest.mark.spec("O400", "O521")
def test_clustering_is_refused_with_the_memory_store() -> None:
    cluster = ClusterOptions()
    text = "stan: clustering mode not supported with MEMORY store type"
    assert refusal(cluster=cluster) == text
    assert refusal(cluster=cluster, store="memory", dir="data") == text
    assert refusal(cluster=cluster, store="FILE") == "for FILE stores, root directory must be specified"
    assert Options(cluster=cluster, store="FILE", dir="data").cluster == cluster


@pytest.mark.spec("O416")
def test_clustering_needs_a_cluster_id_that_can_name_a_directory() -> None:
    """Only clustered servers name a directory after the cluster ID, so a standalone server accepts `a/b`."""
    fields = {"cluster_id": "a/b", "store": "FILE", "dir": "data"}
    assert refusal(**fields, cluster=ClusterOptions()).startswith('invalid cluster ID "a/b": it names a directory')
    assert Options.model_validate(fields).cluster_id == "a/b"


@pytest.mark.spec("O240")
def test_external_urls_are_completed() -> None:
    assert Options(nats_urls=("n1", "n2")).nats_urls == ("nats://n1:4222", "nats://n2:4222")


@pytest.mark.spec("O243")
def test_repr_hides_passwords_and_tokens() -> None:
    shown = repr(Options.model_validate({"user": "u", "password": "hidden", "nats_urls": ("nats://u:hidden@h:1",)}))
    shown += repr(Options.model_validate({"token": "hidden"}))
    shown += repr(Options.model_validate({"store": "FILE", "dir": "d", "cluster": {"secret": "hidden"}}))
    shown += repr(Options.model_validate({"nats_settings": {"cluster": {"routes": ["nats://u:hidden@h:1"]}}}))
    assert "hidden" not in shown


def test_options_are_frozen_and_reject_unknown_fields() -> None:
    with pytest.raises(ValidationError):
        setattr(Options(), "port", 1)  # noqa: B010  the assignment must reach run time
    with pytest.raises(ValidationError):
        Options.model_validate({"no_such": 1})
