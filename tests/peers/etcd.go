package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/url"
	"path/filepath"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// runEtcdMember runs one etcd server until ctx is canceled.
func runEtcdMember(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("etcd-member", flag.ContinueOnError)
	name := flags.String("name", "", "")
	dir := flags.String("dir", "", "")
	client := flags.String("client", "", "")
	peer := flags.String("peer", "", "")
	cluster := flags.String("cluster", "", "")
	if err := flags.Parse(args); err != nil {
		return err
	}
	config := embed.NewConfig()
	config.Name = *name
	config.Dir = *dir
	// etcd logs errors even during a normal shutdown.
	config.LogLevel = "panic"
	config.ListenClientUrls = []url.URL{{Scheme: "http", Host: *client}}
	config.AdvertiseClientUrls = config.ListenClientUrls
	config.ListenPeerUrls = []url.URL{{Scheme: "http", Host: *peer}}
	config.AdvertisePeerUrls = config.ListenPeerUrls
	config.InitialCluster = *cluster
	// The default of 2 GiB is too small for YCSB.
	config.QuotaBackendBytes = 8 << 30
	etcd, err := embed.StartEtcd(config)
	if err != nil {
		return err
	}
	defer etcd.Close()
	select {
	case <-ctx.Done():
		return nil
	case err := <-etcd.Err():
		return err
	}
}

// startEtcd starts three members and a client at their leader.
func startEtcd(ctx context.Context, _ options, dir string, s *system) error {
	s.version = ownVersion("go.etcd.io/etcd/server/v3")
	addrs := s.addresses(6)
	clients, members := addrs[:3], addrs[3:]
	for _, args := range etcdMemberArgs(dir, clients, members) {
		if err := s.startSelf(args...); err != nil {
			return err
		}
	}
	_, err := s.connectToEtcd(ctx, clients)
	return err
}

// etcdMemberArgs returns the arguments with which this program runs each member, given their addresses for clients and
// for each other.
func etcdMemberArgs(dir string, clients, members []string) (all [][]string) {
	var cluster []string
	for i, member := range members {
		cluster = append(cluster, fmt.Sprintf("m%d=http://%s", i, member))
	}
	for i := range members {
		name := fmt.Sprintf("m%d", i)
		all = append(all, []string{"etcd-member", "-name", name, "-dir", filepath.Join(dir, name),
			"-client", clients[i], "-peer", members[i], "-cluster", strings.Join(cluster, ",")})
	}
	return all
}

// connectToEtcd creates the system's client at the leader, and returns that endpoint.
func (s *system) connectToEtcd(ctx context.Context, endpoints []string) (leader string, _ error) {
	var client *clientv3.Client
	err := retry(ctx, "no leader", func(ctx context.Context) (err error) {
		client, err = etcdLeader(ctx, endpoints)
		return err
	})
	if err != nil {
		return "", err
	}
	s.useEtcd(client)
	return client.Endpoints()[0], nil
}

// startVirtualEtcd starts three nodes with etcd ports, and a client at the node that leads the default etcd.
func startVirtualEtcd(ctx context.Context, o options, dir string, s *system) error {
	nodes := startNodes(o, dir, s, func(c *processes.Cluster, i int) []string { return []string{"--etcd-listen", c.Etcd(i)} })
	return retry(ctx, "the first write", func(ctx context.Context) error {
		leader := nodes.Etcd(nodes.LeaderOf("etcd:{default}"))
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{leader}, DialTimeout: time.Second, Logger: zap.NewNop()})
		if err != nil {
			return err
		}
		if _, err := client.Put(ctx, "warm-up", "x"); err != nil {
			return errors.Join(err, client.Close())
		}
		s.useEtcd(client)
		return nil
	})
}

// useEtcd implements the system's operations with an etcd client.
func (s *system) useEtcd(client *clientv3.Client) {
	s.close = func() { client.Close() }
	s.put = func(ctx context.Context, key string, value []byte) error {
		_, err := client.Put(ctx, key, string(value))
		return err
	}
	s.get = func(ctx context.Context, key string) error {
		_, err := client.Get(ctx, key)
		return err
	}
	s.list = func(ctx context.Context, from, to string) error {
		response, err := client.Get(ctx, from, clientv3.WithRange(to))
		if err == nil && len(response.Kvs) != listedKeys {
			err = fmt.Errorf("the list has %d keys, want %d", len(response.Kvs), listedKeys)
		}
		return err
	}
}

// etcdLeader returns a client that is connected only to the leader, which is the fastest setup for etcd.
func etcdLeader(ctx context.Context, endpoints []string) (*clientv3.Client, error) {
	errs := []error{errors.New("no member leads")}
	for _, endpoint := range endpoints {
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, DialTimeout: time.Second, Logger: zap.NewNop()})
		if err != nil {
			return nil, err
		}
		statusCtx, cancel := context.WithTimeout(ctx, time.Second)
		status, err := client.Status(statusCtx, endpoint)
		cancel()
		if err == nil && status.Leader != 0 && status.Leader == status.Header.MemberId {
			return client, nil
		}
		errs = append(errs, err)
		client.Close()
	}
	return nil, errors.Join(errs...)
}
