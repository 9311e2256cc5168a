"""What each setting of Apache ZooKeeper 3.9 means for zkserver.

This module writes the names of the settings in lower case, without the prefix `zookeeper.` and
without separators. So they also match the environment variables of the container images, whose
spelling differs. Source: ZooKeeper `QuorumPeerConfig`, and the system properties of its server.
"""

from typing import Final

from duolog_protocol.remedies import ManualPage

TEXTS: Final = {
    "adminserveraddress": "admin_host",
    "clientportaddress": "host",
    "datadir": "data",
    "digestauthenticationprovidersuperdigest": "super_digests",
    "metricsproviderhttphost": "http_host",
    "myid": "server_id",
    "superuser": "super_sasl",
    "x509authenticationprovidersuperuser": "super_x509",
}
"""Name -> setting of zkserver that takes the same text."""
DECIMALS: Final = {
    "clientport": "port",
    "maxclientcnxns": "max_connections_per_address",
    "maxsessiontimeout": "max_session_timeout_ms",
    "metricsproviderhttpport": "http_port",
    "minsessiontimeout": "min_session_timeout_ms",
    "ticktime": "tick_ms",
}
"""Numbers that ZooKeeper reads with `Integer.parseInt`."""
PROPERTIES: Final = {
    "adminratelimiterintervalinms": "admin_snapshot_interval_ms",
    "adminserverport": "admin_port",
    "connectionthrottletokens": "connection_tokens",
    "fsyncwarningthresholdms": "fsync_warning_ms",
    "globaloutstandinglimit": "max_outstanding_requests",
    "jutemaxbuffer": "jute_max_frame_bytes",
    "maxcnxns": "max_connections",
    "niosessionlesscnxntimeout": "handshake_timeout_ms",
    "snapcount": "snap_count",
    "znodecontainercheckintervalms": "reap_interval_ms",
    "znodecontainermaxneverusedintervalms": "never_used_container_ms",
}
"""Numbers that ZooKeeper reads with `Integer.getInteger`, which also knows hex and octal."""
SWITCHES: Final = {
    "adminsnapshotenabled": "admin_snapshot",
    "allowsaslfailedclients": "allow_failed_sasl",
    "enforcequota": "enforce_quota",
    "quorumlistenonallips": "peer_listen_on_all",
    "listenallipsenabled": "peer_listen_on_all",
    "reconfigenabled": "reconfig_enabled",
}
ADVISED: Final = {
    "admin_port": "admin.serverPort",
    "enforce_auth_schemes": "--enforce-auth-schemes",
    "ensemble_id": "--ensemble-id",
    "four_letter_words": "4lw.commands.whitelist",
    "http_port": "--http-port",
    "jute_max_frame_bytes": "jute.maxbuffer",
    "max_client_memory_bytes": "--max-client-memory-bytes",
    "max_connections": "maxCnxns",
    "max_connections_per_address": "maxClientCnxns",
    "max_watches_per_connection": "--max-watches-per-connection",
    "peer_listen_on_all": "quorumListenOnAllIPs",
    "peer_tls_certificate_file": "sslQuorum",
    "servers": "server.N",
    "super_digests": "DigestAuthenticationProvider.superDigest",
    "tls_certificate_file": "secureClientPort",
    "tls_client_auth": "--tls-client-auth",
    "tls_required": "--tls-required",
}
"""Setting in a message -> its spelling in a `zoo.cfg`, or its flag if that file has none."""
COMBINED: Final = frozenset(
    {
        "4lwcommandswhitelist",
        "adminenableserver",
        "autopurgesnapretaincount",
        "connectionthrottlefillcount",
        "connectionthrottlefilltime",
        "enforceauthenabled",
        "enforceauthschemes",
        "initlimit",
        "metricsproviderclassname",
        "readonlymodeenabled",
        "skipacl",
        "standaloneenabled",
        "synclimit",
        "znodecontainermaxperminute",
        "datadirautocreate",
        "dbautocreate",
        "snapsizelimitinkb",
    }
)
"""Settings whose effect depends on others."""
SYNONYMS: Final = {
    "adminserverenabled": "adminenableserver",
    "enableadminserver": "adminenableserver",
    "adminserverportnumber": "adminserverport",
    "autopurgeretaincount": "autopurgesnapretaincount",
    "prometheusmetricsportnumber": "metricsproviderhttpport",
    "enableprometheusmetrics": "metricsproviderclassname",
    "tlsclientauth": "sslclientauth",
    "tlsclientkeystorefile": "sslkeystorelocation",
    "tlsclientkeystorepassword": "sslkeystorepassword",
    "tlsclienttruststorefile": "ssltruststorelocation",
    "tlsclienttruststorepassword": "ssltruststorepassword",
    "tlsquorumclientauth": "sslquorumclientauth",
    "tlsquorumenable": "sslquorum",
    "tlsquorumkeystorefile": "sslquorumkeystorelocation",
    "tlsquorumkeystorepassword": "sslquorumkeystorepassword",
    "tlsquorumtruststorefile": "sslquorumtruststorelocation",
    "tlsquorumtruststorepassword": "sslquorumtruststorepassword",
}
"""Variables of the official image and of Bitnami's."""
_ON: Final = ("true", "yes", "1")
_OFF: Final = ("false", "no", "0", "")
STRICTNESS: Final = {
    "sslclientauth": (("want",), ("need",)),
    "sslhostnameverification": (_ON,),
    "sslclienthostnameverification": (_ON,),
    "sslquorum": (_ON,),
    "sslquorumhostnameverification": (_ON,),
    "sslquorumclienthostnameverification": (_ON,),
    "enforceauthenabled": (_ON,),
    "sessionrequireclientsaslauth": (("true",),),
    "requireclientauthscheme": (("sasl",),),
    "allowsaslfailedclients": (_OFF,),
    "skipacl": (_OFF,),
}
"""Name -> the values that protect the server, in groups from the weakest to the strictest."""
ONLY: Final = {
    "admincommandurl": ("/commands", "the commands are served under /commands"),
    "adminforcehttps": ("false", "the commands are served without TLS"),
    "auditenable": ("false", "zkserver has no audit log"),
    "digestauthenticationproviderdigestalg": ("sha1", "zkserver supports no other algorithm"),
    "digestauthenticationproviderenabled": ("true", "zkserver always accepts the digest scheme"),
    "electionalg": ("3", "ZooKeeper 3.9 has no other algorithm either"),
    "emulate353ttlnodes": ("false", "zkserver cannot read the TTL nodes of ZooKeeper 3.5.3"),
    "leaderserves": ("yes", "the leader of zkserver always serves clients"),
}
"""Name -> the only value that does not stop the start, and the reason."""
_TLS_GUIDE: Final = ManualPage("use/existing-zookeeper-settings.md#tls")
MISSING: Final = {
    r"portunification": (
        "port for members that accepts both TLS and plain connections; "
        f"remove the setting, and see {_TLS_GUIDE}"
    ),
    r"adminportunification|adminneedclientauth": "TLS for the AdminServer",
    r"ssl(quorum)?(crl|ocsp)": "check for revoked certificates",
    r"ssl(quorum)?contextsupplierclass": "Java plug-ins",
    r"quorumauth.*": f"SASL between members; use sslQuorum instead, as in {_TLS_GUIDE}",
    r"fipsmode": "FIPS mode",
}
"""Pattern -> the feature that it needs. Such a setting stops the start, unless it is off."""
_TLS_DETAILS: Final = (
    r"ssl(quorum)?(sslprovider|handshakedetectiontimeoutmillis|allowreversednslookup)"
    r"|clientsecure|clientcnxnsocket"
)
ONLY_SOUND_PROTECTIVE: Final = (
    rf"jaasloginrenew|enableeageraclcheck|sslquorumreloadcertfiles|{_TLS_DETAILS}"
)
"""Pattern of the settings that no value makes unsafe to ignore."""
WITHOUT_MEANING: Final = {
    _TLS_DETAILS: "details of Java's TLS, and settings of ZooKeeper's client",
    r"datalogdir|forcesync|syncenabled|observersyncenabled|preallocsize|flushdelay|maxbatchsize"
    r"|maxwritequeuepolltime|txnlogsizelimitinkb|snapshot.*|forcesnapshotsync"
    r"|commitlogcount|autopurge(purge)?interval|digestenabled"
    r"|serializelastprocessedzxidenabled|closesessiontxnenabled|adminrestoreenabled": (
        "zkserver keeps its own files in dataDir, always syncs them, and removes old ones"
    ),
    r"cnxtimeout|quorumcnxn.*|electionportbindretry|fastleader.*|leader.*|learner.*|observer.*"
    r"|follower.*|forwardlearner.*|connecttolearnermasterlimit|tcpkeepalive|multiaddress.*"
    r"|peertype|version": "details of ZooKeeper's connections between servers",
    r"servercnxnfactory|nio.*|netty.*|clientportlistenbacklog|clienttcpkeepalive|commitprocessor.*"
    r"|request(stale|throttle).*|throttledopwaittime|largerequest.*|connectionthrottle.*"
    r"|max(getchildren)?responsecachesize|watch.*|maxinprocessingdeadwatchers|bithashcachesize"
    r"|intbufferstartingsizebytes|jutemaxbufferextrasize|enableeageraclcheck|admin(idletimeout"
    r"|httpversion)": "tuning of ZooKeeper's threads, caches and queues",
    r"(client|admin)?portunification|sslquorum(reloadcertfiles)?|clientcertreload|kerberos.*|kinit"
    r"|adminneedclientauth|ipauthenticationproviderusexforwardedfor|enableauth"
    r"|tlsclientenable|ssl(quorum)?(crl|ocsp)": (
        "features that are switched off; zkserver always loads renewed certificates"
    ),
    r"localsessions.*|extendedtypesenabled": "all sessions are global, and TTL nodes always work",
    r"jvmpause.*|jaasloginrenew|pathstats.*|messagetracker.*|metricsprovider.*|auditimplclass"
    r"|log.*|root.*|heapsize|confdir|jmx.*|fipsmode": "monitoring and details of the JVM",
}
"""Pattern -> why these settings have no effect."""
