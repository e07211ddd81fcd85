//go:build process && long

package process

import (
	"flag"
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var largeScale = flag.Int("large-scale", 1, "how many times as large as usual the requests of TestLargeRequestsOfLibraries are; at most 10")

// TestLargeRequestsOfLibraries runs programs that send very large requests, against both Flotilla and Redis.
func TestLargeRequestsOfLibraries(t *testing.T) {
	t.Setenv("SCALE", fmt.Sprint(*largeScale))
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	for _, l := range []library{
		python("Python", "large.py", "python3-django-redis python3-rq", "django_redis, rq"),
		debian("Laravel", "php-illuminate-queue php-illuminate-redis php-redis", []string{"php", "-r", "require 'Illuminate/Queue/autoload.php';"},
			"php", "-d", "memory_limit=4G", "large.php"),
		javaScript("BullMQ and Bull", "large.js", "bullmq"),
	} {
		t.Run(l.name+"/Redis", func(t *testing.T) { l.runAgainst(t, []string{redistest.Start(t).Addr}) })
		t.Run(l.name+"/Flotilla", func(t *testing.T) { l.runAgainst(t, []string{c.RESP(0)}) })
	}
}
