package managecmd

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/inspectcmd"
	"github.com/flotilla-kv/flotilla/internal/base/cost"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// addHotFlag adds --hot to flotilla shard list.
func addHotFlag(g *cli.Globals, list *cobra.Command) {
	hot := list.Flags().Bool("hot", false, "list only shards with recent requests, the costliest first, with their load, CPU time and hottest keys")
	listAll := list.RunE
	list.RunE = func(c *cobra.Command, args []string) error {
		if !*hot {
			return listAll(c, args)
		}
		s, err := g.Cluster.StatusWith(c.Context(), &flotillav1.GetStatusRequest{Loads: true})
		if err != nil {
			return err
		}
		if groups := groupsWithoutLeader(s); len(groups) > 0 {
			fmt.Fprintf(c.ErrOrStderr(), "flotilla: warning: the list may lack the shards of groups %s, which have no leader\n", idsText(groups))
		}
		shards := shardsByLoad(s.Loads)
		if g.Output == "json" {
			return cli.WriteJSON(c.OutOrStdout(), shards)
		}
		return printHot(c.OutOrStdout(), shards)
	}
}

// groupsWithoutLeader returns the groups that have shards, but no leader that could report their load.
func groupsWithoutLeader(s *flotillav1.ClusterStatus) (groups []uint64) {
	for _, group := range s.Groups {
		if group.Shards > 0 && group.LeaderNode == 0 {
			groups = append(groups, group.Id)
		}
	}
	return groups
}

type HotShardJSON struct {
	Shard      uint64 `json:"shard"`
	Group      uint64 `json:"group"`
	ReadsPerS  uint64 `json:"reads_per_s"`
	WritesPerS uint64 `json:"writes_per_s"`
	BytesPerS  uint64 `json:"bytes_per_s"`
	// Load combines reads, writes and bytes into one number.
	Load uint64 `json:"load"`
	// Share is the shard's fraction of its group's load.
	Share float64 `json:"share"`
	// CostUsPerS is the processor time of the requests; see package cost.
	CostUsPerS uint64       `json:"cost_us_per_s"`
	HotKeys    []hotKeyJSON `json:"hot_keys"`
}

// hotKeyJSON is a key with its share of the shard's operations. If the key is not valid
// UTF-8, Key is base64 and Encoding says so.
type hotKeyJSON struct {
	Key string `json:"key"`
	// Database is the number of the Redis database.
	Database int     `json:"database"`
	Encoding string  `json:"encoding"`
	Share    float64 `json:"share"`
	// Type is the type of the value. It is empty if unknown.
	Type string `json:"type"`
	// Size is the number of elements of a collection, or of bytes of a string.
	Size uint64 `json:"size"`
	// rawKey is the unencoded key.
	rawKey string
}

// shardsByLoad returns the shards of all groups, the costliest first.
func shardsByLoad(groups []*flotillav1.GroupLoad) []HotShardJSON {
	shards := make([]HotShardJSON, 0)
	for _, g := range groups {
		// The group's requests include those of the shards that have too few to be listed.
		sum, unlisted := uint64(0), g.RequestsPerS
		for _, s := range g.Shards {
			sum += loadOf(s)
			unlisted -= float64(s.ReadsPerS + s.WritesPerS)
		}
		sum += uint64(max(0, unlisted))
		for _, s := range g.Shards {
			shards = append(shards, HotShardJSON{Shard: s.Shard, Group: g.Group, ReadsPerS: s.ReadsPerS, WritesPerS: s.WritesPerS, BytesPerS: s.BytesPerS,
				CostUsPerS: cost.Micros(s.ReadsPerS+s.WritesPerS, s.BytesPerS, s.TimedUsPerS),
				Load:       loadOf(s), Share: float64(loadOf(s)) / float64(max(sum, 1)), HotKeys: report.ConvertAll(s.HotKeys, toHotKeyJSON)})
		}
	}
	slices.SortFunc(shards, func(a, b HotShardJSON) int {
		return cmp.Or(cmp.Compare(b.CostUsPerS, a.CostUsPerS), cmp.Compare(a.Shard, b.Shard))
	})
	return shards
}

func loadOf(s *flotillav1.ShardLoad) uint64 {
	return shardmap.Load(s.ReadsPerS, s.WritesPerS, s.BytesPerS)
}

func toHotKeyJSON(k *flotillav1.HotKey) hotKeyJSON {
	db, key := keyname.Split(k.Key)
	hot := hotKeyJSON{Key: string(key), Database: db, Encoding: "utf-8", Share: k.Share, Type: k.Type, Size: k.Size, rawKey: string(key)}
	if !utf8.Valid(key) {
		hot.Key, hot.Encoding = base64.StdEncoding.EncodeToString(key), "base64"
	}
	return hot
}

func printHot(out io.Writer, shards []HotShardJSON) error {
	t := cli.NewTable(out, "shard", "group", "reads/s", "writes/s", "bytes/s", "load", "of group", "cpu", "hottest keys")
	for _, s := range shards {
		var keys []string
		for _, k := range s.HotKeys {
			name := strconv.Quote(k.rawKey)
			if k.Database != 0 {
				name += fmt.Sprintf(" in database %d", k.Database)
			}
			if k.Type != "" && k.Type != "string" {
				name += fmt.Sprintf(" (%s of %d)", k.Type, k.Size)
			}
			keys = append(keys, fmt.Sprintf("%s %.0f%%", name, 100*k.Share))
		}
		t.Row(s.Shard, s.Group, s.ReadsPerS, s.WritesPerS, s.BytesPerS, s.Load, fmt.Sprintf("%.0f%%", 100*s.Share), inspectcmd.CostCell(s.CostUsPerS),
			cmp.Or(strings.Join(keys, " "), "-"))
	}
	return t.Flush()
}
