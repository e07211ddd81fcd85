package inspectcmd

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"io"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func NewSlowCommand(g *cli.Globals) *cobra.Command {
	var limit int
	command := &cobra.Command{
		Use:   "slow",
		Short: "List the latest slow requests of clients",
		Long: `List the latest requests of clients to any node that took 10 ms or longer,
newest last. Each node remembers 128 for its Redis port and 128 for its gRPC
port. SLOWLOG of Redis clients shows and resets those of one node's Redis port.

The last columns tell where the time went:

  QUEUED    at the node that the client asked, mostly behind earlier commands of
            the same connection
  ROUTING   on the way to the leader of the key's group, including attempts at other nodes
  IN GROUP  at the leader: waiting for keys that a transaction has locked, for a
            shard that moves, or for other commands on the same keys, and running
  IN LOG    until a majority had the write on disk and it was applied

A dash means that it is not known, mostly because it was short. The time that
a request has waited for its user's --max-rate does not count; see flotilla top.`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if limit < 0 {
				return cli.Usagef("--limit %d: want 0 or more", limit)
			}
			s, err := g.Cluster.StatusWith(c.Context(), &flotillav1.GetStatusRequest{Slow: true})
			if err != nil {
				return err
			}
			slow := s.Slow
			if limit > 0 {
				slow = slow[max(0, len(slow)-limit):]
			}
			requests := report.ConvertAll(slow, toSlowJSON)
			if g.Output == "json" {
				return cli.WriteJSON(c.OutOrStdout(), requests)
			}
			return printSlow(c.OutOrStdout(), requests)
		},
	}
	command.Flags().IntVar(&limit, "limit", 50, "list at most this many requests, the newest (0 means all that are kept)")
	g.AddOutputFlag(command)
	return command
}

// SlowJSON is a slow request. Unknown durations are -1. If the key is not valid UTF-8, Key is base64 and Encoding
// says so.
type SlowJSON struct {
	// Time is when the response was complete.
	Time string `json:"time"`
	// Node is the node that received the request.
	Node       uint64 `json:"node"`
	Protocol   string `json:"protocol"` // "redis" or "grpc"
	Client     string `json:"client"`
	ClientName string `json:"client_name"`
	// User is empty if the client has none.
	User    string `json:"user"`
	Command string `json:"command"`
	// Key holds the first 128 bytes of the key. It is empty if the request has no key.
	Key      string `json:"key"`
	Encoding string `json:"encoding"`
	Database uint32 `json:"database"`
	// Shard is -1 if the request used no shard, or several in sequence.
	Shard     int64  `json:"shard"`
	Group     uint64 `json:"group"` // 0 if unknown
	Failed    bool   `json:"failed"`
	TookUs    int64  `json:"took_us"`
	QueuedUs  int64  `json:"queued_us"`
	RoutingUs int64  `json:"routing_us"`
	GroupUs   int64  `json:"group_us"`
	LogUs     int64  `json:"log_us"`
	// rawKey is the unencoded key.
	rawKey string
}

func toSlowJSON(r *flotillav1.SlowRequest) SlowJSON {
	s := SlowJSON{Time: time.UnixMilli(r.EndMs).UTC().Format("2006-01-02T15:04:05.000Z"), Node: r.NodeId, Protocol: r.Door, Client: r.Client, ClientName: r.ClientName, User: r.User,
		Command: r.Command, Key: string(r.Key), Encoding: "utf-8", Database: r.Database, Shard: -1, Group: r.Group, Failed: r.Failed,
		TookUs: r.TookUs, QueuedUs: -1, RoutingUs: -1, GroupUs: -1, LogUs: -1, rawKey: string(r.Key)}
	if !utf8.Valid(r.Key) {
		s.Key, s.Encoding = base64.StdEncoding.EncodeToString(r.Key), "base64"
	}
	if r.Shard == nil {
		return s
	}
	s.Shard = int64(r.GetShard())
	s.QueuedUs = r.DelayedUs
	if r.SpentUs > 0 {
		s.RoutingUs = max(0, r.TookUs-r.DelayedUs-r.SpentUs)
		s.GroupUs = max(0, r.SpentUs-r.LogUs)
		s.LogUs = r.LogUs
	}
	return s
}

func printSlow(out io.Writer, requests []SlowJSON) error {
	t := cli.NewTable(out, "time", "took", "node", "user", "client", "command", "key", "shard", "group", "queued", "routing", "in group", "in log")
	for i := range requests {
		s := &requests[i]
		command := s.Command
		if s.Failed {
			command += " (failed)"
		}
		key := cmp.Or(report.PrintableKey(s.rawKey), "-")
		if s.Database != 0 {
			key += fmt.Sprintf(" in database %d", s.Database)
		}
		t.Row(s.Time, millisText(s.TookUs), s.Node, cmp.Or(s.User, "-"), cmp.Or(s.ClientName, s.Protocol+" "+s.Client), command, key, cli.CountText(s.Shard), cli.IDText(s.Group),
			millisText(s.QueuedUs), millisText(s.RoutingUs), millisText(s.GroupUs), millisText(s.LogUs))
	}
	return t.Flush()
}

// millisText formats microseconds as milliseconds. A negative value means unknown, and is shown as a dash.
func millisText(us int64) string {
	if us < 0 {
		return "-"
	}
	return fmt.Sprintf("%.1fms", float64(us)/1000)
}
