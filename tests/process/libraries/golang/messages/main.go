// Messages subscribes once through go-redis or rueidis, and publishes to itself. tests/process/limitedlibraries_test.go
// describes the arguments and the output.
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

const user, password = "batch", "secret"

func main() {
	mode := os.Args[1]
	publish := connect(mode, strings.Split(os.Getenv("REDIS"), ","))
	for {
		for _, key := range os.Args[2:] {
			if err := publish(key); err != nil {
				fmt.Println("failed", err)
			}
			time.Sleep(50 * time.Millisecond)
		}
	}
}

func connect(mode string, nodes []string) (publish func(message string) error) {
	switch mode {
	case "go-redis":
		return withGoRedis(mode, redis.NewClient(&redis.Options{Addr: nodes[0], Username: user, Password: password, DB: 1}))
	case "go-redis-sentinel":
		return withGoRedis(mode, redis.NewFailoverClient(&redis.FailoverOptions{SentinelAddrs: nodes, MasterName: "mymaster",
			Username: user, Password: password, SentinelUsername: user, SentinelPassword: password}))
	case "rueidis":
		return withRueidis(mode, rueidis.ClientOption{InitAddress: nodes, Username: user, Password: password})
	}
	log.Fatalf("unknown mode %q", mode)
	return nil
}

func withGoRedis(channel string, c *redis.Client) func(string) error {
	ctx := context.Background()
	go func() {
		for m := range c.Subscribe(ctx, channel).Channel() {
			fmt.Println("ok", m.Payload)
		}
	}()
	return func(message string) error { return c.Publish(ctx, channel, message).Err() }
}

func withRueidis(channel string, options rueidis.ClientOption) func(string) error {
	ctx := context.Background()
	c, err := rueidis.NewClient(options)
	if err != nil {
		log.Fatal(err)
	}
	go func() {
		// If Redis has too many clients, Receive returns its error, and the program has to call it again.
		for {
			err := c.Receive(ctx, c.B().Subscribe().Channel(channel).Build(), func(m rueidis.PubSubMessage) { fmt.Println("ok", m.Message) })
			fmt.Println("failed", err)
			time.Sleep(100 * time.Millisecond)
		}
	}()
	return func(message string) error {
		return c.Do(ctx, c.B().Publish().Channel(channel).Message(message).Build()).Error()
	}
}
