// Scanner makes calls of the Go client for the sub-command scans. It is compiled with the client of each side, because
// the client decides which requests a scan sends. So it may use only the API that the latest release has.
//
// Its argument is the addresses of the nodes. Each line of its input is a call, and it answers with a line that has the
// number of keys or an error.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("want the addresses of the nodes, separated by commas")
	}
	c, err := connect()
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if keys, err := call(context.Background(), c, strings.Fields(lines.Text())); err != nil {
			fmt.Printf("%q\n", err)
		} else {
			fmt.Println(keys)
		}
	}
}

func connect() (*client.Client, error) {
	return client.New(client.Options{Servers: strings.Split(os.Args[1], ","), Timeout: time.Minute})
}

// unused has clients that are connected, and have not scanned yet.
var unused []*client.Client

// addUnused connects a client to all leaders.
func addUnused(ctx context.Context) error {
	c, err := connect()
	if err != nil {
		return err
	}
	unused = append(unused, c)
	for i := range 32 {
		if _, err := c.Get(ctx, fmt.Sprint("absent/", i)); !errors.Is(err, client.ErrNotFound) {
			return err
		}
	}
	return nil
}

func call(ctx context.Context, c *client.Client, words []string) (keys int, _ error) {
	if len(words) < 2 {
		return 0, fmt.Errorf("want a call and a key, not %q", words)
	}
	key := words[1]
	switch words[0] {
	case "get":
		_, err := c.Get(ctx, key)
		return 1, err
	case "prefix":
		return scan(ctx, c, client.Prefix(key))
	case "connect":
		return 0, addUnused(ctx)
	case "first":
		c, unused = unused[0], unused[1:]
		return scan(ctx, c, client.Prefix(key))
	case "range":
		limit, err := strconv.Atoi(words[len(words)-1])
		if err != nil {
			return 0, err
		}
		return scan(ctx, c, client.Range(key, ""), client.Limit(limit))
	case "count":
		count, err := c.Count(ctx, client.Prefix(key))
		return int(count), err
	case "clear":
		count, err := c.Clear(ctx, client.Prefix(key))
		return int(count), err
	case "mirror":
		mirror, err := c.Mirror(ctx, key)
		if err != nil {
			return 0, err
		}
		defer mirror.Close()
		return len(mirror.Items()), nil
	}
	return 0, fmt.Errorf("there is no call %q", words[0])
}

// scan counts the keys of a scan, and checks their order.
func scan(ctx context.Context, c *client.Client, options ...client.ScanOption) (keys int, _ error) {
	previous := ""
	for item, err := range c.Scan(ctx, options...) {
		if err != nil {
			return keys, err
		}
		if item.Key <= previous {
			return keys, fmt.Errorf("%q comes after %q", item.Key, previous)
		}
		previous = item.Key
		keys++
	}
	return keys, nil
}
