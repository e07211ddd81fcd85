package resp

import (
	"bytes"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/internal/redis/script"
)

const errDebug = `ERR DEBUG command not allowed. If the enable-debug-command option is set to "local", you can run it from a local connection, otherwise you need to set this option in the configuration file, and then restart the server.`

// errNoCluster has the words of Redis, which client libraries look for.
const errNoCluster = "ERR This instance has cluster support disabled"

// finderAdvice returns the end of an error, which sends this kind of client to the finder port. It returns "" if that port
// is closed.
func (s *Server) finderAdvice(kind string) string {
	f := s.finder.Load()
	if f == nil {
		return ""
	}
	return "(" + kind + " clients need the finder port, " + f.Topology().OwnAddr() + ")"
}

// refuseCluster answers CLUSTER at the Redis port. Some client libraries send INFO or SLOTS, and treat the server as a
// single node only if the whole error equals that of Redis. So these two get no advice.
func refuseCluster(j *job) {
	if len(j.args) > 1 && (bytes.EqualFold(j.args[1], []byte("info")) || bytes.EqualFold(j.args[1], []byte("slots"))) {
		j.fail(errNoCluster)
		return
	}
	j.fail(strings.TrimSpace(errNoCluster + " " + j.c.server.finderAdvice("Cluster")))
}

// serverCommands are the commands about the server, most of them for the tools of operators.
func serverCommands() []*command {
	const singleNodeSummary = "Refused: to clients this is a single node"
	noCluster := always(reply.Error(errNoCluster))
	return []*command{
		newCommand("info", "Describe the server", 0, runInfo),
		newCommand("time", "The time by which keys expire", 0, runTime),
		newCommand("debug", "Refused", notInMulti, always(reply.Error(errDebug))),
		newCommand("cluster", singleNodeSummary, 0, refuseCluster),
		newCommand("readonly", singleNodeSummary, 0, noCluster),
		newCommand("readwrite", singleNodeSummary, 0, noCluster),
		newCommand("asking", singleNodeSummary, 0, noCluster),
		newCommand("monitor", "Get the commands of all clients of this node", notInMulti, runMonitor),
		configCommand(),
		commandCommand(),
		scriptCommand(),
		slowLogCommand(),
		newCommand("role", "Answer master: any node takes writes", 0, always(reply.Array(reply.Text("master"), reply.Int(0), reply.Array()))),
		newCommand("lastsave", "Answer the time: all writes are on disk", 0, runLastSave),
		newCommand("save", "Accepted: all writes are on disk", notInMulti, always(reply.OK())),
		newCommand("bgsave", "Likewise", 0, runBackgroundSave),
		newCommand("bgrewriteaof", "Likewise", 0, always(reply.Status("Background append only file rewriting started"))),
		newCommand("lolwut", "Show the version", 0, runShowVersion),
		aclCommand(),
		newCommand("module", "There are no modules", 0, nil,
			newCommand("module|list", "Modules: none", 0, always(reply.Array())),
			newCommand("module|help", "Describe MODULE's subcommands", 0, help("LIST", "    Return an empty list: there are no modules.")),
		),
		newCommand("function", "There are no functions", 0, nil,
			newCommand("function|list", "Functions: none", 0, always(reply.Array())),
			newCommand("function|flush", "Accepted: there is nothing to delete", 0, always(reply.OK())),
			newCommand("function|help", "Describe FUNCTION's subcommands", 0, help(
				"FLUSH", "    Accepted and without effect.",
				"LIST", "    Return an empty list: there are no functions.")),
		),
		newCommand("latency", "Latency events: none are recorded", 0, nil,
			newCommand("latency|latest", "Latest events", 0, always(reply.Array())),
			newCommand("latency|history", "Earlier events", 0, always(reply.Array())),
			newCommand("latency|graph", "Refused: there are no events to draw", 0, runLatencyGraph),
			newCommand("latency|histogram", "Distribution of times", 0, always(reply.Map())),
			newCommand("latency|reset", "Forget events", 0, always(reply.Int(0))),
			newCommand("latency|doctor", "Advice", 0, always(reply.Verbatim("No latency events are recorded. See SLOWLOG GET and INFO commandstats.\n"))),
			newCommand("latency|help", "Describe LATENCY's subcommands", 0, help(
				"DOCTOR", "    Explain where to find latency figures instead.",
				"HISTORY <event>", "    Return an empty list: no events are recorded.",
				"LATEST", "    Return an empty list: no events are recorded.",
				"RESET [<event> ...]", "    Accepted and without effect.",
				"HISTOGRAM [<command> ...]", "    Return an empty reply: see INFO commandstats.")),
		),
		newCommand("memory", "Describe the use of memory", 0, nil,
			newCommand("memory|usage", "Size of a key and its value", 0, runAtLeader),
			newCommand("memory|stats", "Memory of this node", 0, runMemoryStats),
			newCommand("memory|doctor", "Advice", 0, always(reply.Verbatim("Memory is fine. The dataset is on disk.\n"))),
			newCommand("memory|malloc-stats", "Advice", 0, always(reply.Verbatim("The memory of Go is described by INFO memory.\n"))),
			newCommand("memory|purge", "Accepted and without effect", 0, always(reply.OK())),
			newCommand("memory|help", "Describe MEMORY's subcommands", 0, help(
				"DOCTOR", "    Report that the data is on disk.",
				"PURGE", "    Accepted and without effect.",
				"STATS", "    Report how much memory this node uses.",
				"USAGE <key> [SAMPLES <count>]", "    Return the bytes that <key> and its value take.")),
		),
	}
}

func runMonitor(j *job) {
	j.c.server.monitors.add(j.c, j.slot)
	j.c.reviewIfChanged()
	j.reply(reply.OK())
}

func runTime(j *job) {
	s := j.c.server
	j.reply(commands.ReplyTime(s.timeSource.Next(s.now().UnixMicro())))
}

func runBackgroundSave(j *job) {
	if len(j.args) > 2 || (len(j.args) == 2 && !syntax.IsWord(j.arg(1), "schedule")) {
		j.fail(errSyntax)
		return
	}
	j.reply(reply.Status("Background saving started"))
}

func runShowVersion(j *job) {
	j.reply(reply.Verbatim("Flotilla " + j.c.server.options.Version + ", Redis ver. " + redisVersion + "\n"))
}

func runLatencyGraph(j *job) {
	j.fail("ERR No samples available for event '" + clip(j.arg(2), quotedBytesMax) + "'")
}

func runLastSave(j *job) { j.reply(reply.Int(j.c.server.now().Unix())) }

// runMemoryStats describes the process, as INFO memory does. The keys are on disk, so they take no memory.
func runMemoryStats(j *job) {
	s := j.c.server
	heapBytes, totalBytes, peakBytes := usedMemory()
	_, scriptBytes := script.CacheSize(s.scripts)
	heap, total := int64(heapBytes), int64(totalBytes)
	unusedRatio := float64(total) / float64(max(heap, 1))
	var elems []reply.Reply
	add := func(value reply.Reply, names ...string) {
		for _, name := range names {
			elems = append(elems, reply.Text(name), value)
		}
	}
	add(reply.Int(int64(peakBytes)), "peak.allocated")
	add(reply.Int(heap), "total.allocated", "overhead.total", "allocator.allocated")
	add(reply.Int(total), "allocator.active", "allocator.resident")
	add(reply.Int(total-heap), "allocator-fragmentation.bytes", "fragmentation.bytes")
	add(reply.Double(unusedRatio), "allocator-fragmentation.ratio", "fragmentation")
	add(reply.Double(100*float64(heap)/float64(max(peakBytes, 1))), "peak.percentage")
	add(reply.Int(s.pool.held.Load()), "clients.normal")
	add(reply.Int(int64(scriptBytes)), "lua.caches")
	add(reply.Int(max(s.options.Backend.Info().Keys, 0)), "keys.count")
	add(reply.Int(0), "startup.allocated", "replication.backlog", "clients.slaves", "cluster.links", "aof.buffer", "functions.caches",
		"keys.bytes-per-key", "dataset.bytes", "allocator-rss.bytes", "rss-overhead.bytes")
	add(reply.Double(0), "dataset.percentage")
	add(reply.Double(1), "allocator-rss.ratio", "rss-overhead.ratio")
	j.reply(reply.Map(elems...))
}
