// Routing increments keys through the Cluster client of go-redis or rueidis. tests/process/forwarded_test.go describes the
// arguments, the input and the output.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"

	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
)

// increment increments each key in a list, and returns the new values.
type increment func(ctx context.Context, keys []string) ([]int64, error)

func main() {
	incr := connect(os.Args[1], strings.Split(os.Getenv("REDIS"), ","))
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		values, err := incr(context.Background(), strings.Fields(lines.Text()))
		if err != nil {
			fmt.Printf("failed %q\n", err)
		} else {
			fmt.Println(strings.Trim(fmt.Sprint(values), "[]"))
		}
	}
}

func connect(mode string, nodes []string) increment {
	library, style, _ := strings.Cut(mode, "/")
	var one func(ctx context.Context, key string) (int64, error)
	var pipeline increment
	if library == "go-redis" {
		c := redis.NewClusterClient(&redis.ClusterOptions{Addrs: nodes})
		one = func(ctx context.Context, key string) (int64, error) { return c.Incr(ctx, key).Result() }
		pipeline = goRedisPipeline(c)
	} else {
		c, err := rueidis.NewClient(rueidis.ClientOption{InitAddress: nodes})
		if err != nil {
			log.Fatal(err)
		}
		one = func(ctx context.Context, key string) (int64, error) {
			return c.Do(ctx, c.B().Incr().Key(key).Build()).AsInt64()
		}
		pipeline = rueidisPipeline(c)
	}
	switch style {
	case "pipelines":
		return pipeline
	case "concurrent":
		return concurrently(one)
	}
	return inTurn(one)
}

func inTurn(one func(context.Context, string) (int64, error)) increment {
	return func(ctx context.Context, keys []string) ([]int64, error) {
		values, errs := make([]int64, len(keys)), make([]error, len(keys))
		for i, key := range keys {
			values[i], errs[i] = one(ctx, key)
		}
		return values, errors.Join(errs...)
	}
}

// concurrently gives each key a goroutine. rueidis pipelines their commands automatically.
func concurrently(one func(context.Context, string) (int64, error)) increment {
	return func(ctx context.Context, keys []string) ([]int64, error) {
		values, errs := make([]int64, len(keys)), make([]error, len(keys))
		var callers sync.WaitGroup
		for i, key := range keys {
			callers.Go(func() { values[i], errs[i] = one(ctx, key) })
		}
		callers.Wait()
		return values, errors.Join(errs...)
	}
}

func goRedisPipeline(c *redis.ClusterClient) increment {
	return func(ctx context.Context, keys []string) (values []int64, _ error) {
		p := c.Pipeline()
		for _, key := range keys {
			p.Incr(ctx, key)
		}
		commands, err := p.Exec(ctx)
		for _, command := range commands {
			values = append(values, command.(*redis.IntCmd).Val())
		}
		return values, err
	}
}

func rueidisPipeline(c rueidis.Client) increment {
	return func(ctx context.Context, keys []string) (values []int64, _ error) {
		var commands rueidis.Commands
		for _, key := range keys {
			commands = append(commands, c.B().Incr().Key(key).Build())
		}
		for _, result := range c.DoMulti(ctx, commands...) {
			value, err := result.AsInt64()
			if err != nil {
				return nil, err
			}
			values = append(values, value)
		}
		return values, nil
	}
}
