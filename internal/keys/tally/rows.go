package tally

import (
	"cmp"
	"math"
	"slices"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// This file turns the sums of a Tally into the rows of "flotilla usage". It picks the key prefixes that are worth listing,
// and gives each figure a margin of error, because most come from random samples (draws).

const (
	// A nested prefix with many siblings is listed only if it has shareMin of its parent's keys or bytes.
	shareMin = 0.02
	// nestedDiscount lowers the rank of a nested prefix, so that small outer prefixes come before the details of large
	// ones.
	nestedDiscount = 8
)

// Report returns the rows of the tally. queryPrefix is the prefix that all its keys have.
func (t *Tally) Report(queryPrefix []byte) *flotillav1.UsageReport {
	var coarsest Amount
	for _, resolution := range t.Resolutions {
		coarsest = coarsest.Max(resolution)
	}
	root := &t.Tree.root
	r := &flotillav1.UsageReport{Total: root.row(coarsest), Largest: t.largest, Exact: coarsest == Amount{}, KeysRead: t.KeysRead}
	var etcds []*flotillav1.UsageRow
	var outermost []*prefixRow
	for segment, n := range root.children {
		if name, isEtcd := strings.CutPrefix(segment, etcdMark); isEtcd {
			row := n.row(t.Resolutions[EtcdClass])
			row.Etcd = name
			etcds = append(etcds, row)
		} else if db := uint32(segment[0]); db < EtcdClass {
			row := n.row(t.Resolutions[db])
			row.Database = db
			r.Databases = append(r.Databases, row)
			list := prefixList{database: db, resolution: t.Resolutions[db]}
			outermost = append(outermost, list.below(n, string(queryPrefix), 0)...)
		}
	}
	slices.SortFunc(r.Databases, func(a, b *flotillav1.UsageRow) int { return cmp.Compare(a.Database, b.Database) })
	slices.SortFunc(etcds, compareRows)
	r.Databases = append(r.Databases, etcds[:min(len(etcds), t.limit)]...)
	choose(outermost, t.limit, root.sum)
	r.Prefixes = appendChosen(nil, outermost)
	return r
}

// row returns the figures of a node. A margin is twice the standard error, plus three times what one draw stands for (to
// cover keys that no draw has met), plus what the node may have missed while it was dropped from the tree.
func (n *node) row(resolution Amount) *flotillav1.UsageRow {
	margin := func(sum, variance, resolution, missed float64) uint64 {
		// The few draws that meet rare, large keys stand for more than the average draw.
		return uint64(math.Ceil(2*math.Sqrt(variance) + 3*max(resolution, variance/max(sum, 1)) + missed))
	}
	return &flotillav1.UsageRow{
		Keys: uint64(math.Round(n.sum.Keys)), KeysMargin: margin(n.sum.Keys, n.variance.Keys, resolution.Keys, n.missed.Keys),
		Bytes: uint64(math.Round(n.sum.Bytes)), BytesMargin: margin(n.sum.Bytes, n.variance.Bytes, resolution.Bytes, n.missed.Bytes),
	}
}

func compareRows(a, b *flotillav1.UsageRow) int {
	return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.Database, b.Database), slices.Compare(a.Prefix, b.Prefix), cmp.Compare(a.Etcd, b.Etcd))
}

// prefixRow is a prefix that is worth listing.
type prefixRow struct {
	row      *flotillav1.UsageRow
	nested   []*prefixRow
	isChosen bool
}

// prefixList finds the prefixes of one database that are worth listing.
type prefixList struct {
	database   uint32
	resolution Amount
}

// below returns the rows that are directly nested in a node. They get the given depth.
func (l prefixList) below(parent *node, parentPrefix string, depth uint32) (rows []*prefixRow) {
	for segment, child := range parent.children {
		prefix, end, endPrefix := followChain(child, parentPrefix+segment)
		row := end.row(l.resolution)
		row.Database, row.Prefix, row.Depth = l.database, []byte(prefix), depth
		if isWorthListing(row, parent) {
			rows = append(rows, &prefixRow{row: row, nested: l.below(end, endPrefix, depth+1)})
		}
	}
	return rows
}

// followChain follows the prefixes that have the same keys as a node, to the longest one. name is the one that a person
// would choose: the longest that ends in a strong separator, or else the longest.
func followChain(n *node, prefix string) (name string, end *node, endPrefix string) {
	isStrong := func(prefix string) bool { return strings.Contains(strongSeparators, prefix[len(prefix)-1:]) }
	for name = prefix; len(n.children) == 1; {
		for segment, child := range n.children {
			if child.sum.Keys < n.sum.Keys*(1-1e-9) { // The two sums may be rounded differently.
				return name, n, prefix
			}
			n, prefix = child, prefix+segment
		}
		if isStrong(prefix) || !isStrong(name) {
			name = prefix
		}
	}
	return name, n, prefix
}

// isWorthListing reports whether a row says more than that some keys have an ID.
func isWorthListing(row *flotillav1.UsageRow, parent *node) bool {
	if row.Depth > 0 && row.Keys < 2 {
		return false
	}
	if parent.hasFewChildren() && (row.Depth == 0 || row.KeysMargin < row.Keys) {
		return true
	}
	certain := Amount{float64(row.Keys) - float64(row.KeysMargin), float64(row.Bytes) - float64(row.BytesMargin)}
	return certain.shareOf(parent.sum) >= shareMin || (row.Depth == 0 && certain.Keys > 1)
}

// choose marks up to limit rows, the largest first. It marks a nested row only after the row that includes it.
func choose(outermost []*prefixRow, limit int, total Amount) {
	rank := func(r *prefixRow) float64 {
		return Amount{float64(r.row.Keys), float64(r.row.Bytes)}.shareOf(total) / math.Pow(nestedDiscount, float64(r.row.Depth))
	}
	for open := slices.Clone(outermost); limit > 0 && len(open) > 0; limit-- {
		best := slices.MinFunc(open, func(a, b *prefixRow) int { return cmp.Or(cmp.Compare(rank(b), rank(a)), compareRows(a.row, b.row)) })
		best.isChosen = true
		open = append(slices.DeleteFunc(open, func(r *prefixRow) bool { return r == best }), best.nested...)
	}
}

// appendChosen appends the chosen rows by size, each followed by its nested rows.
func appendChosen(list []*flotillav1.UsageRow, rows []*prefixRow) []*flotillav1.UsageRow {
	slices.SortFunc(rows, func(a, b *prefixRow) int { return compareRows(a.row, b.row) })
	for _, r := range rows {
		if r.isChosen {
			list = appendChosen(append(list, r.row), r.nested)
		}
	}
	return list
}
