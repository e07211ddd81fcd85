package bench

import (
	"bytes"
	"context"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/client"
)

const (
	// foreignSample is how many existing keys ForeignKey examines. An earlier run may have kept millions.
	foreignSample = 16
	// A value is recognized by its first signatureMax bytes. Fewer than signatureMin may match by chance.
	signatureMin = 4
	signatureMax = 16
)

// ForeignKey looks for a user's key that the workload would overwrite: one whose value does not come from an earlier
// benchmark. It examines only the first few keys, and returns "" if it finds none.
func ForeignKey(ctx context.Context, c *client.Client, w Workload) (string, error) {
	numbered := client.Range(string(keyName(0)), keyPrefix+":") // In ASCII, the colon sorts right after the digits.
	for item, err := range c.Scan(ctx, numbered, client.Limit(foreignSample)) {
		if err != nil {
			return "", err
		}
		if w.uses(item.Key) && !w.isGenerated(item.Value) {
			return item.Key, nil
		}
	}
	return "", nil
}

// uses reports whether key is one of the workload's keys.
func (w Workload) uses(key string) bool {
	i, err := strconv.Atoi(strings.TrimPrefix(key, keyPrefix))
	return err == nil && i < w.Keys && key == string(keyName(i))
}

// isGenerated reports whether a workload has written the value. Values depend on only one byte of the seed, so it can
// try all seeds.
func (w Workload) isGenerated(value []byte) bool {
	if len(value) < signatureMin {
		return len(value) == w.ValueSize
	}
	signature := value[:min(len(value), signatureMax)]
	for seed := range uint64(256) {
		if bytes.Contains(newValues(Workload{Seed: seed, ValueSize: signatureMax}).buffer, signature) {
			return true
		}
	}
	return false
}
