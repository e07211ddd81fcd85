package console

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// location says where a key belongs. It follows from the name alone, so it does not reveal whether the key exists.
type location struct {
	// Key is the printable name.
	Key string `json:"key"`
	// Shards has the shard of the name in each database.
	Shards [keyname.DatabaseCount]shardmap.ShardID `json:"shards"`
}

// quotedKeyBytesMax is the length of the longest key if all its bytes are escaped.
const quotedKeyBytesMax = len(`""`) + len(`\xff`)*limits.KeyBytesMax

// serveLocation locates the key in the body of the request. The name may be quoted, as the page and the commands show it.
func (c *Console) serveLocation(w http.ResponseWriter, r *http.Request) {
	setSecurityHeaders(w)
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, int64(quotedKeyBytesMax)))
	key := string(body)
	if unquoted, err := strconv.Unquote(key); err == nil && strings.HasPrefix(key, `"`) {
		key = unquoted
	}
	switch m := c.options.Map(); {
	case err != nil || key == "" || len(key) > limits.KeyBytesMax:
		http.Error(w, fmt.Sprintf("want a key of 1 to %d bytes", limits.KeyBytesMax), http.StatusBadRequest)
	case m == nil || len(m.Shards) == 0:
		http.Error(w, "the cluster has no shards yet", http.StatusServiceUnavailable)
	default:
		found := location{Key: report.PrintableKey(key)}
		for db := range found.Shards {
			found.Shards[db], _ = m.Owner(keyname.InDatabase(db, []byte(key)))
		}
		writeJSON(w, found)
	}
}
