package guard

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// ClientsWithoutUser returns the recent clients that this node serves although they have not proved to be a user. Feature
// level 9 refuses them, unless they have the certificate of a node. It returns none once the cluster has that level.
func (g *Guard) ClientsWithoutUser() (all []*flotillav1.SeenClient) {
	if m := g.options.Users.Map(); m == nil || m.Level >= protocol.Level9 {
		return nil
	}
	t := g.options.Users.Table()
	// If rights are enforced, the gRPC port already refuses certificates that name no user.
	isRefused := func(c client) bool { return t.Enforced && c.Port != portRedis && t.UserOfCommonName(c.Name) == nil }
	seen := slices.DeleteFunc(g.clients.snapshot().Clients, isRefused)
	seen = append(seen, g.lenient.snapshot().Clients...)
	slices.SortFunc(seen, func(a, b client) int { return b.Last.Compare(a.Last) })
	// The leader collects the lists of all nodes, so a certificate is listed only with its latest host.
	type listedClient struct {
		clientKey
		mayBeNode bool
	}
	isListed := make(map[listedClient]bool)
	for _, c := range seen {
		key := c.clientKey
		if g.options.HasTLS {
			key.Host = ""
		}
		if kind := (listedClient{key, c.mayBeNode()}); !isListed[kind] && g.isServedWithoutUser(t, c) {
			isListed[kind] = true
			all = append(all, c.toWire())
		}
	}
	return all
}

func (g *Guard) isServedWithoutUser(t *access.Table, c client) bool {
	if !g.options.HasTLS {
		return c.Name == "" && g.options.RedisPasswords.Protect(t.User(access.Default))
	}
	if c.Name != access.Default && t.User(c.Name) != nil {
		return false
	}
	return c.Port != portRedis || g.options.RedisPasswords.Accepts(t, t.User(access.Default), access.Password{})
}
