package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// runNATSMember runs one NATS server until ctx is canceled.
func runNATSMember(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("nats-member", flag.ContinueOnError)
	name := flags.String("name", "", "")
	dir := flags.String("dir", "", "")
	client := flags.String("client", "", "")
	route := flags.String("route", "", "")
	routes := flags.String("routes", "", "")
	syncAlways := flags.Bool("sync", false, "")
	if err := flags.Parse(args); err != nil {
		return err
	}
	options := &server.Options{
		ServerName: *name,
		JetStream:  true,
		StoreDir:   *dir,
		SyncAlways: *syncAlways,
		Routes:     server.RoutesFromStr(*routes),
		NoLog:      true,
		NoSigs:     true,
	}
	options.Host, options.Port = splitAddr(*client)
	options.Cluster.Name = "peers"
	options.Cluster.Host, options.Cluster.Port = splitAddr(*route)
	s, err := server.NewServer(options)
	if err != nil {
		return err
	}
	s.Start()
	<-ctx.Done()
	s.Shutdown()
	s.WaitForShutdown()
	return nil
}

// startNATS returns a function that starts three servers, creates a bucket, and connects a client to its leader. If
// syncAlways is true, the servers sync each write.
func startNATS(syncAlways bool) func(context.Context, options, string, *system) error {
	return func(ctx context.Context, _ options, dir string, s *system) error {
		s.version = ownVersion("github.com/nats-io/nats-server/v2")
		addrs := s.addresses(6)
		routeURLs := make([]string, 3)
		// clientURLs maps each server's name to its client URL.
		clientURLs := make(map[string]string)
		for i := range routeURLs {
			routeURLs[i] = "nats://" + addrs[3+i]
			clientURLs[fmt.Sprintf("s%d", i)] = "nats://" + addrs[i]
		}
		for i := range routeURLs {
			name := fmt.Sprintf("s%d", i)
			if err := s.startSelf("nats-member", "-name", name, "-dir", filepath.Join(dir, name), "-client", addrs[i],
				"-route", addrs[3+i], "-routes", strings.Join(routeURLs, ","), fmt.Sprintf("-sync=%t", syncAlways)); err != nil {
				return err
			}
		}
		return retry(ctx, "no bucket", func(ctx context.Context) error { return s.openBucket(ctx, clientURLs) })
	}
}

const bucket = "bench"

// openBucket creates the bucket if necessary, and connects to its leader.
func (s *system) openBucket(ctx context.Context, clientURLs map[string]string) error {
	leader, err := makeBucket(ctx, clientURLs["s0"])
	if err != nil {
		return err
	}
	connection, err := nats.Connect(clientURLs[leader])
	if err != nil {
		return fmt.Errorf("leader %q: %w", leader, err)
	}
	kv, err := bucketOf(ctx, connection)
	if err != nil {
		connection.Close()
		return err
	}
	s.close = connection.Close
	s.put = func(ctx context.Context, key string, value []byte) error {
		_, err := kv.Put(ctx, key, value)
		return err
	}
	s.get = func(ctx context.Context, key string) error {
		if _, err := kv.Get(ctx, key); !errors.Is(err, jetstream.ErrKeyNotFound) {
			return err
		}
		return nil
	}
	return nil
}

func bucketOf(ctx context.Context, c *nats.Conn) (jetstream.KeyValue, error) {
	js, err := jetstream.New(c)
	if err != nil {
		return nil, err
	}
	return js.KeyValue(ctx, bucket)
}

// makeBucket creates the bucket if necessary, and returns the name of the server
// that leads it.
func makeBucket(ctx context.Context, url string) (leader string, err error) {
	connection, err := nats.Connect(url)
	if err != nil {
		return "", err
	}
	defer connection.Close()
	js, err := jetstream.New(connection)
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	if _, err := js.CreateOrUpdateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: bucket, Replicas: 3}); err != nil {
		return "", err
	}
	stream, err := js.Stream(ctx, "KV_"+bucket)
	if err != nil {
		return "", err
	}
	// Disable direct reads, because any replica may serve them, however stale it
	// is.
	config := stream.CachedInfo().Config
	config.AllowDirect = false
	stream, err = js.UpdateStream(ctx, config)
	if err != nil {
		return "", err
	}
	if cluster := stream.CachedInfo().Cluster; cluster != nil && cluster.Leader != "" {
		return cluster.Leader, nil
	}
	return "", errors.New("the bucket has no leader")
}
