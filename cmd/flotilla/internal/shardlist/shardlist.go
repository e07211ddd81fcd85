// Package shardlist parses the lists of shards that operators write, such as 0-63,100.
package shardlist

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Parse returns the shards of a list, sorted and without duplicates. Commas or spaces separate its items. An item is a
// shard, or a range that includes both ends. The list may be in square brackets, as flotilla status prints it.
//
// Parse refuses an empty list, and shards that no cluster can have. The caller must check them against its own cluster.
func Parse(text string) ([]shardmap.ShardID, error) {
	text = strings.TrimSpace(text)
	if strings.HasPrefix(text, "[") && strings.HasSuffix(text, "]") {
		text = text[1 : len(text)-1]
	}
	// depthChange counts the ranges that begin at a shard, minus those that end just before it.
	depthChange := make([]int, shardmap.ShardsMax+1)
	for item := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ',' || unicode.IsSpace(r) }) {
		first, last, err := parseItem(item)
		if err != nil {
			return nil, fmt.Errorf("%.40q: %w", item, err)
		}
		depthChange[first]++
		depthChange[last+1]--
	}
	var shards []shardmap.ShardID
	depth := 0
	for shard, change := range depthChange {
		depth += change
		if depth > 0 {
			shards = append(shards, shardmap.ShardID(shard))
		}
	}
	if len(shards) == 0 {
		return nil, errors.New("is empty: want a list such as 0-63,100")
	}
	return shards, nil
}

func parseItem(item string) (first, last uint64, err error) {
	firstText, lastText, isRange := strings.Cut(item, "-")
	if !isRange {
		lastText = firstText
	}
	first, firstErr := strconv.ParseUint(firstText, 10, 64)
	last, lastErr := strconv.ParseUint(lastText, 10, 64)
	switch {
	case firstErr != nil || lastErr != nil:
		return 0, 0, errors.New("want a number, or a list such as 0-63,100")
	case first > last:
		return 0, 0, fmt.Errorf("want the lower number first, as in %d-%d", last, first)
	case last >= shardmap.ShardsMax:
		return 0, 0, fmt.Errorf("there is no shard %d in any cluster", last)
	}
	return first, last, nil
}
