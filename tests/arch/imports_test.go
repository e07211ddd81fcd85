package arch

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const module = "github.com/flotilla-kv/flotilla/"

// allowedImports lists the packages of this module that each package may import. Every package outside wiringPackages
// must have an entry.
var allowedImports = map[string][]string{
	"examples/bank":                {"raft", "raft/rsm"},
	"examples/counter":             {"client", "client/partition"},
	"examples/hello":               {"client"},
	"examples/locate":              {"client"},
	"examples/jobs":                {},
	"api/flotilla/v1":              {},
	"internal/base/cgroup":         {},
	"internal/base/sockets":        {},
	"internal/base/phrase":         {},
	"internal/base/oldtext":        {},
	"internal/base/refusals":       {"api/flotilla/v1", "internal/base/oldtext"},
	"internal/base/waits":          {"api/flotilla/v1", "internal/base/oldtext"},
	"internal/base/plug":           {"internal/base/sockets"},
	"internal/base/admit":          {"internal/base/bytesize", "internal/base/cgroup", "internal/base/limits"},
	"internal/base/backoff":        {},
	"internal/base/stopwatch":      {},
	"internal/base/cost":           {"shardctrler/shardmap"},
	"internal/base/copyrate":       {"internal/base/pace"},
	"internal/base/pace":           {"internal/base/tick", "raft"},
	"internal/base/roundtrips":     {"api/flotilla/v1", "raft"},
	"internal/base/readhook":       {},
	"internal/base/localread":      {"api/flotilla/v1", "internal/base/backoff"},
	"internal/base/shardlist":      {"shardctrler/shardmap"},
	"internal/base/bytesize":       {},
	"internal/base/clustername":    {},
	"internal/base/keyevents":      {},
	"internal/keys/access":         {"internal/base/admit/userlimit", "internal/base/keyname", "internal/base/limits", "internal/keys/catalog", "internal/keys/glob", "shardctrler/shardmap", "internal/keys/syntax"},
	"internal/base/assert":         {},
	"internal/etcd/lockpb":         {},
	"internal/etcd/store":          {"internal/base/keyname", "internal/base/limits", "internal/base/protocol", "internal/redis/commands", "internal/keys/keyspace", "internal/keys/reply", "internal/base/oldtext"},
	"internal/etcd/virtual":        {"internal/base/admit", "api/flotilla/v1", "client", "internal/etcd/store", "internal/keys/reply", "internal/base/tick", "raft"},
	"internal/etcd/snapshot":       {"internal/etcd/store", "internal/etcd/virtual"},
	"node/internal/guard":          {"internal/base/admit/userlimit", "internal/keys/clears", "internal/base/keyname", "internal/base/oldtext", "internal/keys/catalog", "internal/base/admit/admitrpc", "api/flotilla/v1", "internal/keys/access", "internal/base/limits", "internal/base/tick", "internal/base/wire", "raft", "shardctrler/shardmap", "internal/base/protocol", "internal/base/datadir"},
	"internal/etcd/door":           {"internal/keys/clears", "internal/keys/clears/clearlog", "internal/base/admit/userlimit", "internal/base/admit", "internal/base/admit/admitrpc", "internal/base/disk", "internal/base/wire", "internal/keys/follow", "internal/etcd/lockpb", "client", "internal/keys/access", "internal/etcd/snapshot", "internal/etcd/store", "internal/etcd/virtual", "internal/keys/catalog", "internal/base/tick", "raft", "shardctrler/shardmap"},
	"internal/keys/catalog":        {"internal/keys/syntax", "internal/base/keyname", "internal/keys/reply"},
	"internal/ops/backup":          {"internal/base/keyevents", "internal/base/limits", "internal/ops/rights", "internal/keys/clears", "internal/keys/presence", "internal/base/stride", "internal/keys/ownership", "internal/keys/keyspace", "api/flotilla/v1", "internal/ops/backup/repository", "internal/base/keyname", "internal/base/protocol", "raft", "shardctrler/shardmap", "shardkv/rebuild", "internal/base/tick", "internal/etcd/store", "internal/base/refusals"},
	"internal/ops/console":         {"internal/base/concern", "api/flotilla/v1", "internal/base/bytesize", "internal/base/keyname", "internal/ops/report", "internal/ops/usage", "shardctrler/shardmap", "internal/base/tick", "internal/base/oldtext", "internal/base/refusals"},
	"internal/base/disk":           {"internal/base/protocol"},
	"internal/base/datadir":        {"internal/base/disk", "internal/base/filecheck", "internal/base/tick", "raft", "raft/logstore", "raft/statestore"},
	"internal/base/filecheck":      {"internal/base/pace", "internal/base/disk", "internal/base/tick", "raft"},
	"internal/base/disk/disktest":  {},
	"internal/ops/importer":        {"api/flotilla/v1", "client", "internal/base/backoff", "internal/base/bytesize", "internal/base/keyname", "internal/base/limits", "internal/base/tick", "internal/base/protocol", "internal/base/textfile", "internal/keys/catalog", "internal/keys/keyspace", "internal/keys/reply", "internal/keys/syntax", "internal/ops/backup", "internal/redis/aof", "internal/redis/commands", "internal/base/hashslot", "internal/redis/rdb", "internal/redis/remote", "shardkv/rebuild"},
	"internal/ops/exporter":        {"internal/base/bytesize", "internal/base/keyname", "internal/base/tick", "internal/keys/keyspace", "internal/keys/reply", "internal/ops/backup", "internal/ops/backup/repository", "internal/redis/commands", "internal/redis/rdb", "internal/redis/remote", "shardctrler/shardmap", "shardkv/rebuild"},
	"internal/ops/bundle":          {"api/flotilla/v1", "internal/base/tick", "internal/base/oldtext", "internal/base/refusals"},
	"internal/ops/partitions":      {"client", "client/partition", "internal/base/tick", "internal/ops/goal", "internal/ops/report", "internal/partitions/plan", "internal/partitions/store"},
	"internal/ops/top":             {"internal/base/cost", "api/flotilla/v1", "internal/base/admit"},
	"internal/ops/usage":           {"api/flotilla/v1", "internal/base/keyname", "internal/base/tick", "internal/keys/access", "internal/keys/tally", "internal/ops/report", "raft", "shardctrler", "shardctrler/shardmap"},
	"internal/ops/verify":          {"api/flotilla/v1", "internal/base/backoff", "internal/base/protocol", "internal/base/tick", "internal/ops/report"},
	"internal/ops/history":         {"client", "internal/base/tick"},
	"internal/base/hosts":          {},
	"internal/base/keyname":        {},
	"internal/keys/ownership":      {"internal/base/keyname"},
	"internal/keys/lockqueue":      {},
	"internal/keys/presence":       {"internal/base/keyname", "internal/keys/lockqueue"},
	"internal/keys/largestring":    {"internal/base/limits"},
	"internal/base/limits":         {"internal/base/protocol"},
	"internal/keys/leaders":        {"shardctrler/shardmap", "raft", "api/flotilla/v1"},
	"internal/keys/mapcodec":       {"shardctrler/shardmap", "raft", "api/flotilla/v1"},
	"internal/keys/cursors":        {"api/flotilla/v1", "internal/base/admit", "internal/base/protocol", "internal/keys/shardscan", "raft"},
	"internal/keys/shardscan":      {"internal/base/keyname", "shardctrler/shardmap", "raft", "api/flotilla/v1", "internal/base/protocol"},
	"internal/keys/tally":          {"api/flotilla/v1", "internal/base/keyname"},
	"internal/keys/glob":           {},
	"internal/keys/syntax":         {},
	"internal/keys/reply":          {},
	"internal/keys/keyspace":       {"internal/keys/ownership", "internal/base/limits", "internal/base/keyname", "internal/keys/largestring"},
	"internal/redis/aof":           {"internal/redis/remote"},
	"internal/redis/rdb":           {"internal/keys/keyspace", "internal/keys/reply"},
	"internal/redis/commands":      {"internal/base/stopwatch", "internal/keys/ownership", "internal/base/limits", "internal/base/protocol", "internal/base/keyname", "internal/keys/glob", "internal/keys/keyspace", "internal/redis/rdb", "internal/keys/reply", "internal/keys/catalog", "internal/keys/syntax"},
	"internal/redis/script":        {"internal/redis/commands", "internal/keys/keyspace", "internal/keys/reply", "internal/keys/catalog"},
	"internal/base/hashslot":       {},
	"internal/redis/remote":        {"internal/keys/reply"},
	"internal/redis/redistest":     {"internal/keys/reply"},
	"internal/ops/report":          {"internal/keys/clears/clearwire", "internal/base/keyname", "api/flotilla/v1", "internal/base/protocol", "internal/base/limits", "internal/base/zones", "raft", "shardctrler", "internal/base/bytesize", "internal/base/concern", "internal/base/oldtext", "internal/base/waits"},
	"internal/base/requests":       {"api/flotilla/v1"},
	"internal/base/textfile":       {},
	"internal/base/textfile/saved": {},
	"internal/base/orders":         {},
	"internal/keys/follow":         {"internal/base/tick"},
	"internal/base/stride":         {},
	"internal/base/tick":           {},
	"internal/base/frame":          nil,
	"internal/base/admit/admitrpc": {"internal/base/admit/userlimit", "internal/base/tick", "internal/base/admit", "internal/base/wire"},
	"internal/base/wire":           {"internal/base/frame", "api/flotilla/v1"},
	"internal/base/protocol":       {},
	"internal/redis/pubsub":        {"internal/base/admit", "internal/base/limits", "api/flotilla/v1", "internal/keys/access", "internal/keys/catalog", "internal/keys/glob", "internal/keys/keyspace", "raft", "shardctrler/shardmap", "internal/base/tick", "internal/base/wire"},
	"internal/base/reach":          {"api/flotilla/v1", "internal/base/backoff", "internal/base/tick"},
	"node/internal/recopy":         {"api/flotilla/v1", "internal/base/datadir", "internal/base/disk", "internal/base/filecheck", "internal/base/protocol", "internal/base/tick", "internal/keys/mapcodec", "raft", "raft/logstore", "raft/statestore", "shardctrler", "shardctrler/shardmap"},
	"node/internal/shortcut":       {"api/flotilla/v1", "client", "internal/base/frame", "internal/base/localread", "internal/base/protocol", "raft", "shardctrler/shardmap"},
	"node/internal/relay":          {"internal/base/admit", "internal/base/sockets", "internal/base/reach", "api/flotilla/v1", "raft", "shardctrler/shardmap", "internal/base/wakeup"},
	"internal/base/clientzone":     {"internal/base/textfile"},
	"internal/base/tlsfiles":       {"internal/base/textfile"},
	"internal/base/concern":        {"api/flotilla/v1"},
	"internal/base/process":        {},
	"internal/base/wakeup":         {},
	"internal/base/zones":          {},
	"internal/base/version":        {},
	"raft":                         {},
	"raft/internal/detour":         {"raft"},
	"raft/rafttest":                {"raft/internal/detour", "raft", "internal/base/assert"},
	"raft/peer":                    {"raft"},
	"raft/logstore":                {"internal/base/tick", "internal/base/filecheck", "raft", "internal/base/disk", "internal/base/assert"},
	"raft/transport":               {"raft/internal/detour", "internal/base/pace", "internal/base/backoff", "internal/base/copyrate", "internal/base/limits", "raft", "api/flotilla/v1", "internal/base/assert", "internal/base/protocol", "internal/base/tick", "internal/base/wire"},
	"raft/multiraft":               {"internal/base/stride", "internal/base/pace", "raft/multiraft/internal/repair", "internal/base/wakeup", "internal/base/tick", "internal/base/backoff", "internal/base/limits", "raft", "raft/logstore", "raft/statestore", "raft/transport", "internal/base/assert"},
	"raft/rsm":                     {"gossip", "raft", "raft/logstore", "raft/multiraft", "raft/statestore", "raft/transport", "internal/base/backoff", "internal/base/datadir", "internal/base/disk", "internal/base/filecheck", "internal/base/protocol", "internal/base/hosts", "internal/base/tick", "internal/base/oldtext"},
	"shardctrler/shardmap":         {"internal/base/hashslot", "internal/base/keyname", "raft"},
	"shardctrler":                  {"internal/base/keyevents", "internal/keys/clears", "internal/keys/clears/clearlog", "internal/keys/clears/clearwire", "internal/base/cost", "internal/base/pace", "internal/keys/catalog", "internal/base/clustername", "internal/base/concern", "internal/base/tick", "internal/base/keyname", "internal/keys/access", "internal/base/limits", "shardctrler/shardmap", "raft/multiraft", "raft/statestore", "raft", "api/flotilla/v1", "internal/base/assert", "internal/keys/mapcodec", "internal/base/protocol", "internal/base/bytesize", "internal/base/orders", "shardctrler/internal/topology", "shardctrler/internal/verifier", "internal/base/backoff", "internal/base/oldtext", "internal/base/refusals", "internal/base/waits"},
	"shardkv":                      {"internal/keys/cursors", "internal/keys/shardscan", "internal/keys/presence", "internal/keys/clears", "internal/keys/clears/clearlog", "internal/base/admit/userlimit", "internal/base/cost", "internal/base/stopwatch", "internal/base/readhook", "internal/keys/ownership", "shardkv/internal/owners", "internal/base/wire", "shardkv/internal/names", "internal/base/pace", "shardkv/internal/integrity", "internal/base/admit/admitrpc", "internal/base/admit", "internal/base/frame", "internal/keys/access", "internal/keys/catalog", "internal/base/limits", "internal/base/keyname", "internal/keys/keyspace", "internal/keys/reply", "internal/redis/script", "shardkv/internal/batches", "shardkv/internal/machine", "shardkv/internal/moves", "shardkv/internal/reads", "shardkv/internal/requests", "shardkv/internal/sampling", "shardkv/internal/watches", "shardkv/internal/wireform", "shardctrler/shardmap", "raft/multiraft", "raft/statestore", "raft", "api/flotilla/v1", "internal/base/assert", "internal/base/tick", "internal/base/protocol", "shardkv/internal/leader", "internal/base/refusals"},
	"client/partition":             {"client", "internal/partitions/plan", "internal/partitions/store"},
	"internal/partitions/plan":     {},
	"internal/partitions/store":    {"client", "internal/partitions/plan"},
	"client":                       {"internal/base/clientzone", "internal/base/frame", "internal/keys/ownership", "internal/keys/leaders", "internal/base/clustername", "internal/base/reach", "internal/keys/lockqueue", "internal/base/admit", "internal/keys/shardscan", "internal/base/limits", "internal/keys/largestring", "client/routing", "internal/base/keyname", "shardctrler/shardmap", "raft", "api/flotilla/v1", "internal/base/assert", "internal/base/hosts", "internal/keys/mapcodec", "internal/keys/reply", "internal/base/wire", "internal/base/protocol", "internal/base/tick", "internal/keys/catalog", "internal/base/backoff", "internal/base/oldtext", "internal/base/refusals"},
	"client/routing":               {"internal/keys/catalog", "internal/base/localread", "internal/base/frame", "internal/base/limits", "internal/base/keyname", "shardctrler/shardmap", "raft", "api/flotilla/v1", "internal/base/assert", "internal/base/protocol", "internal/base/wire", "internal/base/backoff", "internal/base/refusals"},
	"gossip":                       {"internal/base/clustername", "internal/base/tick", "raft", "internal/base/assert", "internal/base/hosts", "internal/base/limits", "internal/base/backoff"},
	"resp":                         {"internal/keys/cursors", "internal/base/keyevents", "internal/keys/clears", "internal/keys/clears/clearlog", "internal/base/admit/userlimit", "internal/keys/ownership", "internal/base/process", "internal/base/admit", "internal/base/hashslot", "internal/keys/follow", "internal/keys/shardscan", "internal/keys/access", "internal/keys/catalog", "internal/base/limits", "internal/base/keyname", "shardctrler/shardmap", "api/flotilla/v1", "raft", "internal/base/assert", "internal/redis/pubsub", "internal/redis/commands", "internal/keys/keyspace", "internal/keys/glob", "internal/keys/reply", "internal/redis/script", "internal/base/requests", "internal/base/protocol", "resp/internal/finder", "resp/internal/parser", "resp/internal/pipeline", "resp/internal/tracking", "internal/base/tick", "internal/base/wire", "internal/keys/syntax", "internal/base/backoff", "internal/base/sockets", "internal/base/oldtext", "internal/base/refusals"},

	"internal/keys/clears":           {"internal/base/keyname", "internal/base/limits"},
	"internal/keys/clears/clearlog":  {"internal/base/backoff", "internal/base/tick", "internal/keys/clears"},
	"internal/keys/clears/clearwire": {"api/flotilla/v1", "internal/keys/clears"},
	"internal/ops/history/redisport": {"client", "internal/keys/reply", "internal/ops/history", "internal/redis/remote", "shardctrler/shardmap"},
	"internal/ops/backup/repository": {"internal/base/disk", "internal/base/textfile", "internal/base/tick", "internal/base/backoff"},
	"raft/multiraft/internal/repair": {"raft", "raft/statestore"},
	"shardkv/rebuild":                {"internal/keys/ownership", "internal/base/protocol", "internal/etcd/store", "raft", "raft/multiraft", "raft/statestore", "shardctrler/shardmap", "shardkv", "shardkv/internal/integrity", "shardkv/internal/machine"},
	"shardkv/internal/batches":       {"internal/keys/cursors", "internal/keys/shardscan", "internal/keys/clears", "internal/base/cost", "internal/base/stopwatch", "internal/keys/ownership", "shardkv/internal/owners", "internal/base/admit", "internal/base/frame", "internal/keys/access", "internal/etcd/store", "api/flotilla/v1", "internal/base/keyname", "internal/base/limits", "internal/base/protocol", "internal/redis/commands", "internal/keys/keyspace", "internal/keys/reply", "internal/redis/script", "shardctrler/shardmap", "shardkv/internal/machine", "internal/keys/catalog", "internal/keys/syntax", "shardkv/internal/leader"},
	"shardkv/internal/integrity":     {"internal/base/keyname", "internal/base/limits", "internal/keys/keyspace", "internal/keys/largestring", "raft/statestore", "shardctrler/shardmap", "shardkv/internal/machine"},
	"shardkv/internal/leader":        {"internal/base/frame", "internal/base/assert", "internal/base/keyname", "internal/base/limits", "raft", "shardctrler/shardmap", "shardkv/internal/locks", "shardkv/internal/machine", "internal/base/backoff", "internal/base/protocol"},
	"shardkv/internal/locks":         {"shardctrler/shardmap", "shardkv/internal/machine"},
	"shardkv/internal/requests":      {"internal/keys/ownership", "shardkv/internal/owners", "internal/keys/lockqueue", "internal/base/frame", "shardkv/internal/leader", "internal/keys/access", "internal/keys/catalog", "api/flotilla/v1", "internal/base/keyname", "internal/base/limits", "internal/base/protocol", "internal/base/wire", "shardctrler/shardmap", "shardkv/internal/batches", "shardkv/internal/machine", "shardkv/internal/wireform", "internal/base/refusals"},
	"shardkv/internal/reads":         {"api/flotilla/v1", "internal/base/admit", "internal/base/assert", "internal/base/frame", "internal/base/keyname", "internal/base/limits", "internal/base/protocol", "internal/keys/keyspace", "raft", "raft/statestore", "shardctrler/shardmap", "shardkv/internal/batches", "shardkv/internal/integrity", "shardkv/internal/leader", "shardkv/internal/machine", "shardkv/internal/requests"},
	"shardkv/internal/names":         {"internal/base/limits"},
	"shardkv/internal/machine":       {"internal/keys/lockqueue", "internal/keys/ownership", "shardkv/internal/names", "internal/base/frame", "internal/base/limits", "internal/base/keyname", "internal/keys/largestring", "shardctrler/shardmap", "raft/statestore", "raft", "internal/base/protocol", "internal/base/oldtext"},
	"shardkv/internal/moves":         {"internal/base/backoff", "internal/base/copyrate", "api/flotilla/v1", "internal/base/protocol", "raft", "raft/statestore", "shardctrler/shardmap", "shardkv/internal/machine", "shardkv/internal/wireform"},
	"shardkv/internal/owners":        {"api/flotilla/v1", "internal/base/keyname", "internal/base/limits", "internal/keys/keyspace", "internal/keys/ownership", "internal/keys/reply", "raft"},
	"shardkv/internal/watches":       {"api/flotilla/v1", "internal/base/limits", "raft", "raft/statestore", "shardctrler/shardmap", "shardkv/internal/machine"},
	"shardkv/internal/sampling":      {"api/flotilla/v1", "internal/base/keyname", "internal/base/pace", "internal/keys/access", "internal/keys/catalog", "internal/keys/keyspace", "internal/keys/tally", "raft", "raft/statestore", "shardctrler/shardmap", "shardkv/internal/machine"},
	"shardkv/internal/wireform":      {"api/flotilla/v1", "shardctrler/shardmap", "shardkv/internal/machine"},
	"shardctrler/internal/verifier":  {"api/flotilla/v1", "internal/base/backoff", "internal/base/limits", "internal/base/tick", "internal/keys/access", "internal/keys/catalog", "raft", "shardctrler/internal/topology", "shardctrler/shardmap"},
	"shardctrler/internal/topology":  {"internal/base/keyevents", "internal/keys/clears", "internal/base/cost", "internal/base/clustername", "internal/base/zones", "shardctrler/shardmap", "raft", "internal/base/protocol", "internal/base/limits", "internal/base/bytesize", "internal/base/oldtext"},
	"resp/internal/parser":           {"internal/base/limits", "internal/keys/syntax"},
	"resp/internal/parsertest":       {},
	"resp/internal/finder":           {"internal/base/tick", "internal/keys/glob", "internal/keys/reply", "internal/base/hashslot", "internal/redis/pubsub", "raft", "shardctrler/shardmap"},
	"resp/internal/pipeline":         {"api/flotilla/v1", "internal/base/frame", "internal/base/keyname", "internal/base/limits", "internal/base/wire", "internal/keys/reply", "raft", "shardctrler/shardmap"},
	"resp/internal/tracking":         {"internal/keys/reply"},

	// These packages are the parts of a node. Package node connects them.
	"node/internal/archives":     {"api/flotilla/v1", "internal/base/disk", "raft", "raft/logstore", "raft/multiraft", "shardkv"},
	"node/internal/assignments":  {"api/flotilla/v1", "gossip", "internal/base/tick", "internal/base/wakeup", "raft", "raft/logstore", "raft/multiraft", "raft/transport", "shardctrler", "shardctrler/shardmap"},
	"node/internal/clock":        {"internal/base/tick", "raft", "raft/transport"},
	"node/internal/closure":      {"api/flotilla/v1", "internal/base/protocol", "internal/base/tick", "internal/base/wakeup", "internal/ops/report", "node/internal/clusterview", "raft", "shardctrler/shardmap"},
	"node/internal/clusterview":  {"internal/base/protocol", "raft", "shardctrler", "shardctrler/shardmap"},
	"node/internal/compression":  {"internal/base/limits", "internal/base/wire"},
	"node/internal/traffic":      {"internal/base/admit", "internal/base/protocol", "internal/base/wire", "node/internal/compression", "shardctrler/shardmap"},
	"node/internal/connpool":     {"internal/base/wire", "node/internal/clusterview", "node/internal/relay", "raft", "raft/transport"},
	"node/internal/damagecheck":  {"api/flotilla/v1", "internal/base/filecheck", "node/internal/findings", "raft", "raft/multiraft", "raft/statestore", "shardctrler", "shardctrler/shardmap", "shardkv"},
	"node/internal/diskspace":    {"internal/base/datadir", "internal/base/disk", "internal/base/tick", "node/internal/clusterview", "raft", "raft/logstore", "raft/multiraft", "raft/statestore", "raft/transport", "shardctrler/shardmap"},
	"node/internal/findings":     {"api/flotilla/v1", "internal/base/backoff", "internal/base/datadir", "internal/base/disk", "internal/base/filecheck", "internal/base/wakeup", "raft", "raft/multiraft", "raft/statestore", "shardctrler"},
	"node/internal/httpport":     {"internal/ops/console", "node/internal/guard"},
	"node/internal/memory":       {"gossip", "internal/base/admit", "internal/base/bytesize", "internal/base/cgroup", "internal/base/limits", "raft", "raft/multiraft", "shardctrler/shardmap"},
	"node/internal/metrics":      {"internal/base/admit/userlimit", "internal/base/admit/admitrpc", "internal/base/refusals", "node/internal/traffic", "internal/base/pace", "api/flotilla/v1", "internal/base/admit", "internal/base/concern", "internal/base/disk", "internal/base/filecheck", "internal/base/frame", "internal/base/keyname", "internal/base/requests", "internal/base/sockets", "internal/base/tick", "internal/base/wire", "internal/etcd/door", "internal/keys/access", "internal/keys/catalog", "internal/ops/report", "internal/redis/pubsub", "node/internal/clusterview", "node/internal/findings", "raft", "raft/multiraft", "raft/statestore", "resp", "shardctrler/shardmap", "shardkv"},
	"node/internal/neighbours":   {"api/flotilla/v1", "gossip", "internal/base/clustername", "internal/base/hosts", "node/internal/connpool", "raft", "raft/logstore", "shardctrler", "shardctrler/shardmap", "internal/base/refusals"},
	"node/internal/openfiles":    {"internal/base/sockets", "internal/base/wire", "node/internal/relay"},
	"node/internal/ownclient":    {"api/flotilla/v1", "client", "internal/base/admit", "internal/base/wakeup", "node/internal/clusterview", "node/internal/connpool", "node/internal/relay", "node/internal/shortcut", "raft", "raft/multiraft"},
	"node/internal/announcer":    {"api/flotilla/v1", "internal/base/backoff", "internal/base/tick", "internal/keys/leaders", "raft", "shardctrler/shardmap"},
	"node/internal/partners":     {"internal/base/wakeup", "raft", "raft/multiraft", "shardctrler/shardmap"},
	"node/internal/probation":    {"api/flotilla/v1", "internal/base/datadir", "internal/base/disk", "internal/base/filecheck", "internal/base/tick", "raft", "internal/base/oldtext"},
	"node/internal/pull":         {"api/flotilla/v1", "node/internal/clusterview", "raft", "raft/multiraft", "shardctrler/shardmap"},
	"node/internal/readiness":    {"api/flotilla/v1", "internal/base/tick", "node/internal/clusterview", "raft", "raft/multiraft", "shardctrler/shardmap", "internal/base/waits"},
	"node/internal/recovery":     {"internal/base/datadir", "raft", "raft/logstore", "raft/multiraft", "raft/statestore", "shardctrler", "shardctrler/shardmap"},
	"node/internal/redisbackend": {"api/flotilla/v1", "client", "internal/base/keyname", "internal/keys/follow", "node/internal/clusterview", "node/internal/ownclient", "node/internal/shortcut", "raft", "raft/multiraft", "resp", "shardctrler", "shardctrler/shardmap"},
	"node/internal/rejoin":       {"api/flotilla/v1", "gossip", "internal/base/datadir", "internal/base/disk", "raft"},
	"node/internal/restartcheck": {},
	"node/internal/security":     {"internal/base/tick", "internal/base/tlsfiles", "raft", "shardctrler/shardmap"},
	"node/internal/vitals":       {"api/flotilla/v1", "internal/base/admit", "internal/base/bytesize", "internal/base/concern", "internal/base/process", "internal/base/requests", "internal/base/tlsfiles", "raft/multiraft", "raft/statestore"},

	"raft/statestore":                      {"internal/base/filecheck", "raft", "internal/base/protocol", "internal/base/disk", "internal/base/assert", "internal/base/limits", "internal/base/wakeup", "raft/statestore/internal/memtable", "raft/statestore/internal/pebblefiles", "raft/statestore/internal/span"},
	"raft/statestore/internal/pebblefiles": {"internal/base/disk", "internal/base/filecheck", "raft/statestore/internal/span"},
	"raft/statestore/internal/span":        {},
	"raft/statestore/internal/memtable":    {},

	// These packages do the work of the flotilla commands.
	"internal/ops/admin":     {"internal/redis/remote", "internal/base/clustername", "api/flotilla/v1", "client", "internal/base/limits", "internal/base/orders", "internal/base/protocol", "internal/base/reach", "internal/base/textfile", "internal/base/tick", "internal/base/tlsfiles", "internal/base/wire", "internal/keys/access", "internal/keys/mapcodec", "internal/ops/report", "raft", "shardctrler", "shardctrler/shardmap", "internal/base/refusals"},
	"internal/ops/backupjob": {"internal/ops/report", "api/flotilla/v1", "internal/base/bytesize", "internal/base/version", "internal/ops/admin", "internal/ops/backup", "internal/ops/backup/repository", "raft", "internal/base/waits"},
	"internal/ops/bench":     {"api/flotilla/v1", "client", "internal/base/limits", "internal/base/tick", "internal/ops/admin", "shardctrler/shardmap"},
	"internal/ops/goal":      {"api/flotilla/v1", "internal/base/concern", "internal/base/tick", "internal/ops/admin", "internal/ops/report", "raft", "shardctrler", "internal/base/oldtext"},
	"internal/ops/planfile":  {"internal/base/shardlist", "internal/base/textfile", "shardctrler/shardmap"},
	"internal/ops/logqueue":  {},
	"internal/ops/rights":    {"api/flotilla/v1", "internal/keys/access", "internal/ops/report", "internal/ops/userfile", "shardctrler/shardmap"},
	"internal/ops/standby":   {"internal/ops/rights", "internal/base/refusals", "api/flotilla/v1", "internal/base/protocol", "internal/base/tick", "internal/etcd/store", "internal/ops/backup", "internal/ops/backup/repository", "raft", "shardctrler/shardmap", "shardkv/rebuild"},
	"internal/ops/userfile":  {"internal/base/bytesize", "internal/base/limits", "internal/base/textfile", "internal/keys/access", "internal/ops/report"},

	"internal/base/admit/userlimit": {"internal/base/admit", "internal/base/wakeup"},
}

// commonImports lists the packages that any package may import. They import nothing themselves.
var commonImports = []string{"internal/base/phrase", "internal/base/wakeup"}

// wiringPackages lists the prefixes of the packages that assemble the others. They may import any package. The parts
// of a node, in node/internal, are not among them.
var wiringPackages = []string{"node", "cmd/", "tests/", "internal/testkit/"}

func TestPackagesHaveOnlyAllowedImports(t *testing.T) {
	eachFile(t, func(pkg, file string, imports []string) {
		if strings.HasSuffix(file, "_test.go") || isWiring(pkg) {
			return
		}
		allowed, isListed := allowedImports[pkg]
		if !isListed {
			t.Errorf("%s is not in allowedImports: add it, with the packages that it may import", pkg)
			return
		}
		for _, path := range imports {
			ownPkg, isOwn := strings.CutPrefix(path, module)
			if !isOwn || ownPkg == pkg || slices.Contains(allowed, ownPkg) || slices.Contains(commonImports, ownPkg) {
				continue
			}
			t.Errorf("%s imports %s: %s may import only %v of our packages", file, ownPkg, pkg, allowed)
		}
	})
}

// TestOnlyOneShardkvFileImportsRedisAndEtcd checks that languages.go is the only file of shardkv that imports the Redis
// and etcd implementations, apart from one type in options.go. To the rest of shardkv, a program (the Redis or etcd
// commands that run together) is just a function on keys.
func TestOnlyOneShardkvFileImportsRedisAndEtcd(t *testing.T) {
	allowedFiles := []string{"shardkv/internal/batches/languages.go", "shardkv/options.go"} // options.go has the released field Options.Scripts
	eachFile(t, func(pkg, file string, imports []string) {
		isAllowed := slices.ContainsFunc(allowedFiles, func(name string) bool { return strings.HasSuffix(file, name) })
		inShardkv := pkg == "shardkv" || strings.HasPrefix(pkg, "shardkv/internal/")
		if !inShardkv || strings.HasSuffix(file, "_test.go") || isAllowed {
			return
		}
		for _, path := range imports {
			if strings.HasPrefix(path, module+"internal/redis/") || strings.HasPrefix(path, module+"internal/etcd/") {
				t.Errorf("%s imports %s: put what it needs into %s", file, path, allowedFiles[0])
			}
		}
	})
}

// TestANodeDefinesItsMetricsInOnePackage checks that no other part of a node imports Prometheus.
func TestANodeDefinesItsMetricsInOnePackage(t *testing.T) {
	const home = "node/internal/metrics"
	eachFile(t, func(pkg, file string, imports []string) {
		if !strings.HasPrefix(file, "node/") || pkg == home || strings.HasSuffix(file, "_test.go") {
			return
		}
		for _, path := range imports {
			if strings.HasPrefix(path, "github.com/prometheus/") {
				t.Errorf("%s imports %s: define the metric in %s", file, path, home)
			}
		}
	})
}

// TestTheCoreIsPure checks that package raft imports only the standard library, and from it no clock, lock, I/O or
// source of random numbers.
func TestTheCoreIsPure(t *testing.T) {
	forbidden := []string{"sync", "time", "net", "os", "context", "io", "math/rand", "math/rand/v2", "log", "log/slog"}
	eachFile(t, func(pkg, file string, imports []string) {
		if pkg != "raft" || strings.HasSuffix(file, "_test.go") {
			return
		}
		for _, path := range imports {
			if strings.Contains(path, ".") {
				t.Errorf("%s imports %s: the core imports only the standard library", file, path)
			}
			if slices.Contains(forbidden, path) || strings.HasPrefix(path, "net/") || strings.HasPrefix(path, "sync/") {
				t.Errorf("%s imports %s: the core has no clock, lock, I/O or random source of its own", file, path)
			}
		}
	})
}

// TestThePeerStandsAlone checks that raft/peer imports only raft and the standard library.
func TestThePeerStandsAlone(t *testing.T) {
	fileCount := 0
	eachFile(t, func(pkg, file string, imports []string) {
		if pkg != "raft/peer" || strings.HasSuffix(file, "_test.go") {
			return
		}
		fileCount++
		for _, path := range imports {
			if strings.Contains(path, ".") && path != module+"raft" {
				t.Errorf("%s imports %s: raft/peer imports raft and the standard library only", file, path)
			}
		}
	})
	if fileCount == 0 {
		t.Fatal("raft/peer has no files: nothing was checked")
	}
}

// TestTheClientPullsInNoServer checks the transitive imports of the packages client and shardctrler. Both may know about
// Redis commands only through the catalog. The client must not import the server's packages either.
func TestTheClientPullsInNoServer(t *testing.T) {
	redis := []string{module + "internal/redis/", module + "internal/keys/keyspace", "github.com/yuin/gopher-lua"}
	server := []string{
		module + "raft/multiraft", module + "raft/logstore", module + "raft/statestore", module + "raft/transport", module + "shardkv",
		"github.com/cockroachdb/pebble", "github.com/hashicorp/memberlist", "github.com/prometheus/", "github.com/spf13/cobra",
	}
	graph := importGraph(t)
	for pkg, forbidden := range map[string][]string{"client": slices.Concat(redis, server), "shardctrler": redis} {
		chains := transitiveImports(graph, pkg)
		if chains[module+"internal/keys/catalog"] == "" {
			t.Errorf("%s does not reach the catalog: the test does not see the imports", pkg)
		}
		for path, chain := range chains {
			if slices.ContainsFunc(forbidden, func(prefix string) bool { return strings.HasPrefix(path, prefix) }) {
				t.Errorf("%s pulls in %s through %s", pkg, path, chain)
			}
		}
	}
}

// layers lists the directories of internal/, from the lowest layer to the highest.
var layers = []string{"base", "keys", "partitions", "redis", "etcd", "ops", "testkit"}

// TestFoldersImportOnlyThoseBelow checks that each layer of internal/ imports only lower layers, even through packages
// outside internal/.
func TestFoldersImportOnlyThoseBelow(t *testing.T) {
	layerOf := func(path string) (int, bool) {
		rest, isInternal := strings.CutPrefix(path, module+"internal/")
		folder, _, _ := strings.Cut(rest, "/")
		return slices.Index(layers, folder), isInternal
	}
	graph := importGraph(t)
	for pkg := range graph {
		layer, isInternal := layerOf(module + pkg)
		if !isInternal {
			continue
		}
		if layer < 0 {
			t.Errorf("%s is in none of the folders %v", pkg, layers)
			continue
		}
		for path, chain := range transitiveImports(graph, pkg) {
			if importedLayer, isInternal := layerOf(path); isInternal && importedLayer > layer {
				t.Errorf("%s pulls in %s through %s: internal/%s may import only the folders %v", pkg, path, chain, layers[layer], layers[:layer+1])
			}
		}
	}
}

// importGraph returns the imports of each of our packages, without those of its tests.
func importGraph(t *testing.T) map[string][]string {
	t.Helper()
	graph := make(map[string][]string)
	eachFile(t, func(pkg, file string, imports []string) {
		if !strings.HasSuffix(file, "_test.go") {
			graph[pkg] = append(graph[pkg], imports...)
		}
	})
	return graph
}

// transitiveImports returns the transitive imports of a package, following only this module's packages. It maps each
// import path to a chain of packages that leads to it.
func transitiveImports(graph map[string][]string, pkg string) map[string]string {
	chains := make(map[string]string)
	var visit func(pkg, chain string)
	visit = func(pkg, chain string) {
		for _, path := range graph[pkg] {
			if chains[path] != "" {
				continue
			}
			chains[path] = chain
			if ownPkg, isOwn := strings.CutPrefix(path, module); isOwn {
				visit(ownPkg, chain+" -> "+ownPkg)
			}
		}
	}
	visit(pkg, pkg)
	return chains
}

func isWiring(pkg string) bool {
	if strings.HasPrefix(pkg, "node/internal/") {
		return false
	}
	return slices.ContainsFunc(wiringPackages, func(w string) bool { return strings.HasPrefix(pkg+"/", strings.TrimSuffix(w, "/")+"/") })
}

// eachFile calls the function visit for every Go file of the module. It passes the folder of the file's package, the
// file's path and its imports.
func eachFile(t *testing.T, visit func(pkg, file string, imports []string)) {
	t.Helper()
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	err = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() {
			return skipFolder(root, path, entry.Name())
		}
		if !strings.HasSuffix(path, ".go") {
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
		if err != nil {
			return err
		}
		var imports []string
		for _, spec := range file.Imports {
			name, err := strconv.Unquote(spec.Path.Value)
			if err != nil {
				return err
			}
			imports = append(imports, name)
		}
		relative, err := filepath.Rel(root, path)
		if err != nil {
			return err
		}
		visit(filepath.ToSlash(filepath.Dir(relative)), filepath.ToSlash(relative), imports)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// skipFolder skips directories that do not hold this module's code.
func skipFolder(root, path, name string) error {
	if path == root {
		return nil
	}
	if strings.HasPrefix(name, ".") || name == "testdata" {
		return filepath.SkipDir
	}
	if _, err := os.Stat(filepath.Join(path, "go.mod")); err == nil {
		return filepath.SkipDir
	}
	return nil
}
