package arch

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Most tests run with the default hash, so they would miss code that works only with that one.
func TestTheProductWorksWithAnyHash(t *testing.T) {
	mapRequest := regexp.MustCompile(`(?:Get|Watch)MapRequest(?:\{[^}]*\}|\))`)
	exceptions := map[string]string{
		"internal/redis/resp/internal/pipeline/wakeups.go": "it sorts tags into buckets that are no shards",
	}
	requestCount := 0
	eachFile(t, func(pkg, file string, _ []string) {
		isProduct := !strings.HasPrefix(pkg, "tests/") && !strings.HasPrefix(pkg, "api/") && !strings.HasSuffix(file, "_test.go")
		if !isProduct || exceptions[file] != "" {
			return
		}
		text, err := os.ReadFile(filepath.Join("../..", file))
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(text)) {
			if strings.Contains(line, "shardmap.Shard(") {
				t.Errorf("%s calls shardmap.Shard, which knows only xxhash: use a shardmap.Sharding", file)
			}
			request := mapRequest.FindString(line)
			if request == "" || strings.Contains(line, "*flotillav1."+request) {
				continue
			}
			requestCount++
			if !strings.Contains(request, "AnyHash: true") {
				t.Errorf("%s asks for the map without AnyHash, which a cluster with slots refuses", file)
			}
		}
	})
	if requestCount == 0 {
		t.Error("no code asks for the map: the check is probably broken")
	}
}
