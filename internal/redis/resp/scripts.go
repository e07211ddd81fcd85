package resp

import (
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
	"github.com/flotilla-kv/flotilla/internal/redis/script"
)

// EVALSHA finds a script that clients have run or loaded through any node. SCRIPT LOAD sends it to all nodes, and a
// node that does not have a script asks the others. So a script is available until all nodes have stopped or forgotten
// it.

// Topics of messages between nodes.
const (
	topicScriptLoad  = "script load"
	topicScriptFlush = "script flush"
)

// shareScripts makes this node load and forget the scripts that clients of other nodes load and flush.
// It also makes the server answer the questions of scripts that run on this node.
func (s *Server) shareScripts() {
	script.SetPort(s.scripts, s.answerQuestions)
	s.pubsub.Handle(topicScriptLoad, func(source []byte) {
		// Other messages must not wait. If the memory is refused, this node fetches the script when a client needs it.
		claim := admit.Claim{Gate: s.options.Admission}
		defer claim.Release()
		s.scripts.Load(source, func(bytes int) (fault string) {
			if claim.Grant(bytes) < bytes {
				return errMemoryUsedUp
			}
			return ""
		})
	})
	s.pubsub.Handle(topicScriptFlush, func([]byte) { s.scripts.Flush() })
	s.pubsub.HandleScripts(func(sha1 string) []byte {
		if found := s.scripts.Find(sha1); found != nil {
			return found.Source
		}
		return nil
	})
}

// compileScript calls Get or Load of the cache, and waits for the memory that it needs. That is a claim, because the
// command may hold a reservation already.
func (c *conn) compileScript(source []byte, get func([]byte, script.Reserve) (*script.Script, string)) (s *script.Script, fault string) {
	claim := admit.Claim{Gate: c.server.options.Admission}
	defer claim.Release()
	return get(source, func(bytes int) (fault string) {
		if claim.Grant(bytes) >= bytes {
			return ""
		}
		ctx, cancel := context.WithTimeout(context.Background(), memoryWaitMax)
		defer cancel()
		if err := claim.Wait(ctx, c.owner.Tag(), bytes); err != nil {
			return refusalText(err)
		}
		return ""
	})
}

// findScript returns the script with a SHA1 in hex. It returns nil if no node has it, or if this one lacks the memory
// to compile it. Clients then send the source.
func (c *conn) findScript(sha1 []byte) *script.Script {
	s := c.server
	name := strings.ToLower(string(sha1))
	if found := s.scripts.Find(name); found != nil || len(name) != script.SHA1Bytes {
		return found
	}
	source := s.pubsub.Script(name)
	if source == nil || script.SHA1(source) != name {
		return nil
	}
	found, _ := c.compileScript(source, s.scripts.Get)
	return found
}

func scriptCommand() *command {
	return newCommand("script", "Manage the scripts that EVALSHA can run", 0, nil,
		newCommand("script|load", "Load a script at all nodes", 0, runScriptLoad),
		newCommand("script|exists", "Tell which scripts are loaded", 0, runScriptExists),
		newCommand("script|flush", "Forget all scripts at all nodes", 0, runScriptFlush),
		newCommand("script|kill", "Refused: scripts end by themselves", 0, always(reply.Error("NOTBUSY No scripts in execution right now."))),
		newCommand("script|debug", "Refused: there is no debugger", 0, runScriptDebug),
		newCommand("script|help", "Describe SCRIPT's subcommands", 0, help(
			"EXISTS <sha1> [<sha1> ...]", "    Report for each script whether a node has it.",
			"FLUSH [ASYNC|SYNC]", "    Empty the script cache.",
			"KILL", "    Has no effect: a script is stopped when it reaches its limits.",
			"LOAD <script>", "    Compile a script and keep it for EVALSHA.")),
	)
}

// runEval sends a script with its source to the leader of its keys.
func runEval(j *job) {
	switch n, ok := j.integer(j.arg(2)); {
	case !ok:
		return
	case n < 0:
		j.fail("ERR Number of keys can't be negative")
		return
	case n > int64(len(j.args)-3):
		j.fail("ERR Number of keys can't be greater than number of args")
		return
	}
	args := slices.Clone(j.args)
	var s *script.Script
	if suffix, bySHA := strings.CutPrefix(j.cmd.Name, "evalsha"); bySHA {
		s = j.c.findScript(j.arg(1))
		if s == nil {
			j.fail(script.ErrNoScript)
			return
		}
		args[0], args[1] = []byte("eval"+suffix), s.Source
	} else {
		var fault string
		s, fault = j.c.compileScript(j.arg(1), j.c.server.scripts.Get)
		if fault != "" {
			j.fail(fault)
			return
		}
	}
	j.slot.script = s
	keyPositions, _ := j.cmd.KeysOf(args)
	isRead := j.cmd.Reads() || s.ReadOnly()
	if j.exec == nil {
		j.sendToLeader(args, keyPositions, isRead)
		return
	}
	if _, sent := j.exec.scripts[s.SHA]; sent {
		// Send each source only once, because BullMQ puts thousands of calls into one transaction.
		_, suffix, _ := strings.Cut(j.cmd.Name, "_")
		args[0], args[1] = []byte(strings.TrimSuffix("evalsha_"+suffix, "_")), []byte(s.SHA)
	}
	partsBefore := j.exec.transaction.PartCount()
	j.sendToLeader(args, keyPositions, isRead)
	if j.exec.transaction.PartCount() > partsBefore {
		// The call was accepted, so the request now contains the source.
		j.exec.scripts[s.SHA] = struct{}{}
	}
}

func runScriptLoad(j *job) {
	s, fault := j.c.compileScript(j.arg(2), j.c.server.scripts.Load)
	if fault != "" {
		j.fail(fault)
		return
	}
	j.c.server.pubsub.Broadcast(topicScriptLoad, s.Source)
	j.reply(reply.Text(s.SHA))
}

// scriptsAtOnce limits the concurrent lookups of SCRIPT EXISTS. Each lookup may query all nodes.
const scriptsAtOnce = 64

func runScriptExists(j *job) {
	var list reply.Builder
	for names := range slices.Chunk(j.args[2:], scriptsAtOnce) {
		var lookups sync.WaitGroup
		found := make([]bool, len(names))
		for i, name := range names {
			lookups.Go(func() { found[i] = j.c.findScript(name) != nil })
		}
		lookups.Wait()
		for _, exists := range found {
			list.Add(reply.Bool(exists))
		}
	}
	j.reply(list.Reply(reply.KindArray))
}

func runScriptFlush(j *job) {
	hasUnknownMode := len(j.args) == 3 && !syntax.IsWord(j.arg(2), "sync") && !syntax.IsWord(j.arg(2), "async")
	if len(j.args) > 3 || hasUnknownMode {
		j.fail("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
		return
	}
	j.c.server.pubsub.Broadcast(topicScriptFlush, nil)
	j.reply(reply.OK())
}

func runScriptDebug(j *job) {
	if syntax.IsWord(j.arg(2), "no") {
		j.reply(reply.OK())
		return
	}
	j.fail(unsupported + "there is no debugger for scripts")
}
