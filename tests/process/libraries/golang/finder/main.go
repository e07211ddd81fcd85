// Finder writes steadily through go-redis or rueidis. tests/process/finder_test.go describes the arguments and the output.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
)

func main() {
	set := connect(os.Args[1], strings.Split(os.Getenv("REDIS"), ","))
	for {
		for _, key := range os.Args[2:] {
			if err := set(key); err != nil {
				fmt.Println("failed", err)
			} else {
				fmt.Println("ok", key)
			}
			time.Sleep(10 * time.Millisecond)
		}
	}
}

func connect(mode string, nodes []string) (set func(key string) error) {
	switch mode {
	case "go-redis-plain":
		return withGoRedis(redis.NewClient(&redis.Options{Addr: nodes[0]}))
	case "go-redis-cluster":
		return withGoRedis(redis.NewClusterClient(&redis.ClusterOptions{Addrs: nodes}))
	case "go-redis-sentinel":
		return withGoRedis(redis.NewFailoverClient(&redis.FailoverOptions{SentinelAddrs: nodes, MasterName: "mymaster"}))
	case "rueidis-cluster":
		return withRueidis(rueidis.ClientOption{InitAddress: nodes})
	case "rueidis-sentinel":
		// Use one connection instead of up to four, because rueidis waits a second for each when it leaves an
		// unresponsive machine.
		return withRueidis(rueidis.ClientOption{InitAddress: nodes, Sentinel: rueidis.SentinelOption{MasterSet: "mymaster"}, PipelineMultiplex: -1})
	}
	log.Fatalf("unknown mode %q", mode)
	return nil
}

func withGoRedis(c redis.Cmdable) func(string) error {
	return func(key string) error { return c.Set(context.Background(), key, "go-redis", 0).Err() }
}

func withRueidis(options rueidis.ClientOption) func(string) error {
	c, err := rueidis.NewClient(options)
	if err != nil {
		log.Fatal(err)
	}
	return func(key string) error {
		return c.Do(context.Background(), c.B().Set().Key(key).Value("rueidis").Build()).Error()
	}
}
