package resp

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
)

// TestScanRepeats asks for each page twice, like a client that has lost a reply. Both replies must have the same keys.
func TestScanRepeats(t *testing.T) {
	s, _ := startModel(t, 16, nil)
	c := dial(t, s.Addr().String())
	for i := range 300 {
		c.send(array("SET", fmt.Sprint("k", i), "v"))
	}
	for range 300 {
		c.reply()
	}
	seen := make(map[string]bool)
	cursor := "0"
	for {
		page := c.do("SCAN", cursor, "COUNT", "20")
		if cursor != "0" {
			repeatedPage := c.do("SCAN", cursor, "COUNT", "20")
			if pageKeys(repeatedPage) != pageKeys(page) {
				t.Fatalf("a repeated SCAN returned %q, but the first returned %q", repeatedPage, page)
			}
			page = repeatedPage
		}
		for _, key := range strings.Fields(pageKeys(page)) {
			if seen[key] {
				t.Errorf("the scan returned %s twice", key)
			}
			seen[key] = true
		}
		cursor = strings.Split(page, "\r\n")[2]
		if cursor == "0" {
			break
		}
	}
	if len(seen) != 300 {
		t.Errorf("the scan returned %d keys, want 300", len(seen))
	}
}

// pageKeys returns the keys of a SCAN reply, separated by spaces.
func pageKeys(reply string) string {
	var keys []string
	for _, line := range strings.Split(reply, "\r\n")[3:] {
		if strings.HasPrefix(line, "k") {
			keys = append(keys, line)
		}
	}
	return strings.Join(keys, " ")
}

// TestAScanEndsIfEachCursorIsLost sends each step to a new server, or keeps only 32 bits of its cursor. One shard
// has more keys than the step after a first loss returns.
func TestAScanEndsIfEachCursorIsLost(t *testing.T) {
	const shards, untagged, keys = 8, 400, 1000 + shardscan.FinishKeysMin
	m := newModel(shards, 4)
	t.Cleanup(m.close)
	connect := func() *rawClient { return dial(t, start(t, m, func(*Options) {}).Addr().String()) }
	c := connect()
	for i := range untagged {
		c.expect("+OK\r\n", "set", fmt.Sprint("k", i), "v")
	}
	mset := []string{"mset"}
	for i := range keys - untagged {
		mset = append(mset, fmt.Sprint("k{tag}", i), "v")
	}
	c.expect("+OK\r\n", mset...)
	for name, step := range map[string]func(cursor int64) string{
		"restarts": func(cursor int64) string { return connect().do("scan", fmt.Sprint(cursor), "count", "5") },
		"32 bits":  func(cursor int64) string { return c.do("scan", fmt.Sprint(int32(cursor)), "count", "5") },
	} {
		seen := make(map[string]bool)
		for cursor, pages := int64(0), 0; cursor != 0 || pages == 0; pages++ {
			page := step(cursor)
			for _, key := range strings.Fields(pageKeys(page)) {
				seen[key] = true
			}
			cursor = must[int64](t)(strconv.ParseInt(strings.Fields(page)[2], 10, 64))
			if pages > 4*shards {
				t.Fatalf("%s: the scan does not end", name)
			}
		}
		if len(seen) != keys {
			t.Errorf("%s: the scan has returned %d keys, want %d", name, len(seen), keys)
		}
	}
}
