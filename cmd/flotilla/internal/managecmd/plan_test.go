package managecmd

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestAForecastCountsManyShards(t *testing.T) {
	shards := []*flotillav1.ShardChange{{Shard: 1, From: 3, To: 7}}
	for i := range uint64(300) {
		shards = append(shards, &flotillav1.ShardChange{Shard: 2 * i, From: 2, To: 6})
	}
	var out strings.Builder
	if err := printShardChanges(&out, shards); err != nil {
		t.Fatal(err)
	}
	const want = "FROM GROUP TO GROUP COUNT SHARDS 3 7 1 1 2 6 300 0 2 4 6 ..."
	if got := strings.Join(strings.Fields(out.String()), " "); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
