package shardlist

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]string{
		"17": "[17]", "010": "[10]", "0-3,100": "[0 1 2 3 100]", "5-5": "[5]", "65535": "[65535]",
		"7,2-4,3-5,7": "[2 3 4 5 7]", " 1, 2\r\n3,": "[1 2 3]", "[4 9]": "[4 9]",

		"": "is empty", " , ": "is empty", "[]": "is empty", "5-3": "as in 3-5", "0-65536": "no shard 65536",
		"1.5": "want a number", "-1": "want a number", "1-": "want a number", "1 - 3": "want a number", "1-2-3": "want a number",
		"1–3": "want a number", "1..3": "want a number", "0x10": "want a number", "[1": "want a number", "1,\xff": `"\xff": want`,
		"0-99999999999999999999": "want a number",
	} {
		shards, err := Parse(text)
		got := fmt.Sprint(shards)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) || (err == nil) != strings.HasPrefix(want, "[") {
			t.Errorf("Parse(%q) = %v, %v; want %s", text, shards, err, want)
		}
	}
}

func TestOverlappingRangesTakeNoMemory(t *testing.T) {
	if shards, err := Parse(strings.Repeat("0-65535,", 100_000)); len(shards) != shardmap.ShardsMax || err != nil {
		t.Errorf("got %d shards, %v; want each shard once", len(shards), err)
	}
}
