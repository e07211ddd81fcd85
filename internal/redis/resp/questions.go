package resp

import (
	"github.com/flotilla-kv/flotilla/internal/base/hashslot"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
)

// A script may call commands about the server, such as INFO and PUBSUB. The port of the node that runs the script answers
// them with its ordinary handlers. Package script has checked the user's rights, and that Redis allows the command in
// scripts. Such a command uses nothing of a connection but its server and its command table.

// countedSpaces has the commands that count subscribers.
var countedSpaces = map[string]pubsub.Space{"pubsub|numsub": pubsub.Channels, "pubsub|shardnumsub": pubsub.ShardChannels}

// answerQuestions implements script.Port.
func (s *Server) answerQuestions(questions [][][]byte) []reply.Reply {
	// Scripts count the subscribers of many channels one by one. One query to the other nodes serves them all.
	var names [pubsub.Spaces][][]byte
	for _, args := range questions {
		if space, isCount := countedSpaces[catalog.Find(args).Name]; isCount {
			names[space] = append(names[space], args[2:]...)
		}
	}
	var counts [pubsub.Spaces][]uint64
	for space := range pubsub.Spaces {
		counts[space] = s.pubsub.Count(space, names[space])
	}
	answers := make([]reply.Reply, len(questions))
	for i, args := range questions {
		space, isCount := countedSpaces[catalog.Find(args).Name]
		if !isCount {
			answers[i] = s.answerQuestion(args)
			continue
		}
		channels := args[2:]
		answers[i] = subscribersReply(channels, counts[space][:len(channels)])
		counts[space] = counts[space][len(channels):]
	}
	return answers
}

func (s *Server) answerQuestion(args [][]byte) (r reply.Reply) {
	if catalog.Find(args).Name == "cluster|keyslot" {
		// The script may have come through the finder port.
		return reply.Int(int64(hashslot.Slot(args[2])))
	}
	cmd, fault := s.commands.lookup(args)
	if fault != "" {
		return reply.Error("ERR Unknown Redis command called from script")
	}
	cmd.run(&job{c: &conn{server: s, port: port{commands: s.commands}}, cmd: cmd, args: args, dst: &r, isQuestion: true})
	return r
}
