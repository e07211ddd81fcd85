package usage

import (
	"encoding/base64"
	"fmt"
	"unicode/utf8"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// Report is the JSON form of a report. usage.proto describes its fields.
type Report struct {
	// Complete is false if shards are missing.
	Complete   bool       `json:"complete"`
	Exact      bool       `json:"exact"`
	Restricted bool       `json:"restricted"`
	KeysRead   uint64     `json:"keys_read"`
	Total      Figures    `json:"total"`
	Databases  []Database `json:"databases"`
	Prefixes   []Prefix   `json:"prefixes"`
	Largest    []Key      `json:"largest_keys"`
	Missing    []Gap      `json:"missing"`
}

// Figures is a number of keys and their size, each with its margin of error.
type Figures struct {
	Keys        uint64 `json:"keys"`
	KeysMargin  uint64 `json:"keys_margin"`
	Bytes       uint64 `json:"bytes"`
	BytesMargin uint64 `json:"bytes_margin"`
}

// Database is a Redis database, or a virtual etcd if Etcd is not empty.
type Database struct {
	Database uint32 `json:"database"`
	Etcd     string `json:"etcd"`
	Figures
}

// Prefix has the keys of a database that begin with a prefix.
type Prefix struct {
	Database uint32 `json:"database"`
	Prefix   string `json:"prefix"`
	// PrefixBase64 is set if the prefix is not valid UTF-8.
	PrefixBase64 string `json:"prefix_base64,omitempty"`
	Depth        uint32 `json:"depth"`
	Figures
}

// Key is one of the largest keys.
type Key struct {
	Database uint32 `json:"database"`
	Key      string `json:"key"`
	// KeyBase64 is set if the key is not valid UTF-8.
	KeyBase64 string `json:"key_base64,omitempty"`
	Truncated bool   `json:"truncated"`
	Type      string `json:"type"`
	Bytes     uint64 `json:"bytes"`
	Elements  uint64 `json:"elements"`
	Shard     uint32 `json:"shard"`
}

// Gap has the shards that are missing for one reason.
type Gap struct {
	Reason string   `json:"reason"`
	Groups []uint64 `json:"groups"`
	Shards []uint32 `json:"shards"`
}

// String returns a sentence about the gap, without a full stop.
func (g Gap) String() string {
	text := phrase.Count(len(g.Shards), "shard")
	switch {
	case len(g.Groups) == 1:
		text += fmt.Sprintf(" of group %d", g.Groups[0])
	case len(g.Groups) > 1:
		text += " of groups " + phrase.IDs(g.Groups)
	}
	return fmt.Sprintf("the figures lack %s: %s", text, report.Printable(g.Reason))
}

// ToReport converts a report. Its names keep their exact bytes.
func ToReport(r *flotillav1.UsageReport) Report {
	return Report{
		Complete: len(r.Gaps) == 0, Exact: r.Exact, Restricted: r.Restricted, KeysRead: r.KeysRead, Total: toFigures(r.Total),
		Databases: report.ConvertAll(r.Databases, func(row *flotillav1.UsageRow) Database { return Database{row.Database, row.Etcd, toFigures(row)} }),
		Prefixes: report.ConvertAll(r.Prefixes, func(row *flotillav1.UsageRow) Prefix {
			return Prefix{row.Database, string(row.Prefix), base64IfBinary(row.Prefix), row.Depth, toFigures(row)}
		}),
		Largest: report.ConvertAll(r.Largest, func(k *flotillav1.LargeKey) Key {
			return Key{k.Database, string(k.Key), base64IfBinary(k.Key), k.Truncated, k.Type, k.Bytes, k.Elements, k.Shard}
		}),
		Missing: report.ConvertAll(r.Gaps, func(g *flotillav1.UsageGap) Gap { return Gap{g.Reason, append([]uint64{}, g.Groups...), g.Shards} }),
	}
}

func toFigures(row *flotillav1.UsageRow) Figures {
	return Figures{row.GetKeys(), row.GetKeysMargin(), row.GetBytes(), row.GetBytesMargin()}
}

func base64IfBinary(name []byte) string {
	if utf8.Valid(name) {
		return ""
	}
	return base64.StdEncoding.EncodeToString(name)
}

// shownBytesMax is how much of a name a table shows.
const shownBytesMax = 100

// ShownName returns a name for a table. It quotes a name that is not printable, and shortens a long one.
func ShownName(name string) string {
	if len(name) <= shownBytesMax {
		return report.PrintableKey(name)
	}
	end := shownBytesMax
	for end > shownBytesMax-utf8.UTFMax && !utf8.RuneStart(name[end]) {
		end--
	}
	return fmt.Sprintf("%q...", name[:end])
}
