package resp

import (
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
)

const errDebug = `ERR DEBUG command not allowed. If the enable-debug-command option is set to "local", you can run it from a local connection, otherwise you need to set this option in the configuration file, and then restart the server.`

// serverCommands are the commands about the server, most of them for the tools of operators.
func serverCommands() []*command {
	const single = "Refused: to clients this is a single node"
	noCluster := always(reply.Error("ERR This instance has cluster support disabled"))
	return []*command{
		own("info", "Describe the server", 0, runInfo),
		own("time", "The time by which keys expire", 0, runTime),
		own("debug", "Refused", notInMulti, always(reply.Error(errDebug))),
		own("cluster", single, 0, noCluster),
		own("readonly", single, 0, noCluster),
		own("readwrite", single, 0, noCluster),
		own("asking", single, 0, noCluster),
		own("monitor", "Get the commands of all clients of this node", notInMulti, runMonitor),
		configCommand(),
		commandCommand(),
		scriptCommand(),
		slowLogCommand(),
		own("role", "Answer master: any node takes writes", 0, always(reply.Array(reply.Text("master"), reply.Int(0), reply.Array()))),
		own("lastsave", "Answer the time: all writes are on disk", 0, runLastSave),
		own("save", "Accepted: all writes are on disk", notInMulti, always(reply.OK())),
		own("bgsave", "Likewise", 0, always(reply.Status("Background saving started"))),
		own("bgrewriteaof", "Likewise", 0, always(reply.Status("Background append only file rewriting started"))),
		aclCommand(),
		own("module", "There are no modules", 0, nil,
			own("module|list", "Modules: none", 0, always(reply.Array())),
		),
		own("function", "There are no functions", 0, nil,
			own("function|list", "Functions: none", 0, always(reply.Array())),
			own("function|flush", "Accepted: there is nothing to delete", 0, always(reply.OK())),
		),
		own("latency", "Latency events: none are recorded", 0, nil,
			own("latency|latest", "Latest events", 0, always(reply.Array())),
			own("latency|history", "Earlier events", 0, always(reply.Array())),
			own("latency|histogram", "Distribution of times", 0, always(reply.Map())),
			own("latency|reset", "Forget events", 0, always(reply.Int(0))),
			own("latency|doctor", "Advice", 0, always(reply.Verbatim("No latency events are recorded. See SLOWLOG GET and INFO commandstats.\n"))),
			own("latency|help", "Describe LATENCY's subcommands", 0, help(
				"DOCTOR", "    Say where to look instead.",
				"HISTORY <event>", "    Empty: no events are recorded.",
				"LATEST", "    Likewise.",
				"RESET [<event> ...]", "    Accepted and without effect.",
				"HISTOGRAM [<command> ...]", "    Empty: see INFO commandstats.")),
		),
		own("memory", "Describe the use of memory", 0, nil,
			own("memory|usage", "Size of a key and its value", 0, runMemoryUsage),
			own("memory|stats", "Memory of this node", 0, runMemoryStats),
			own("memory|doctor", "Advice", 0, always(reply.Verbatim("Memory is fine. The dataset is on disk.\n"))),
			own("memory|purge", "Accepted and without effect", 0, always(reply.OK())),
			own("memory|help", "Describe MEMORY's subcommands", 0, help(
				"DOCTOR", "    Say that the data is on disk.",
				"PURGE", "    Accepted and without effect.",
				"STATS", "    Tell how much memory this node uses.",
				"USAGE <key> [SAMPLES <count>]", "    Return the bytes that <key> and its value take.")),
		),
	}
}

func runMonitor(j *job) {
	j.c.server.monitors.add(j.c, j.slot)
	j.c.follow()
	j.reply(reply.OK())
}

func runTime(j *job) {
	s := j.c.server
	j.reply(commands.ReplyTime(s.times.Next(s.now().UnixMicro())))
}

func runLastSave(j *job) { j.reply(reply.Int(j.c.server.now().Unix())) }

// runMemoryUsage answers with the size of the stored key, which is the same for any number of samples.
func runMemoryUsage(j *job) {
	if j.c.server.crosses() {
		runAtLeader(j)
		return
	}
	for i := 3; i < len(j.args); i += 2 {
		if !syntax.IsWord(j.arg(i), "samples") || i+1 == len(j.args) {
			j.fail(errSyntax)
			return
		}
		if n, ok := j.integer(j.arg(i + 1)); !ok || n < 0 {
			if ok {
				j.fail(errSyntax)
			}
			return
		}
	}
	j.read(j.key(2), shapeMemory)
}

func runMemoryStats(j *job) {
	objects, total := usedMemory()
	keys := max(j.c.server.options.Backend.Info().Keys, 0)
	j.reply(reply.Map(
		reply.Text("total.allocated"), reply.Int(int64(objects)),
		reply.Text("clients.normal"), reply.Int(j.c.server.pool.held.Load()),
		reply.Text("keys.count"), reply.Int(keys),
		reply.Text("allocator.allocated"), reply.Int(int64(objects)),
		reply.Text("allocator.resident"), reply.Int(int64(total)),
	))
}
