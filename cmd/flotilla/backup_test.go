package main

import (
	"context"
	"errors"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// silentCluster is a cluster that does not respond.
type silentCluster struct{}

func (silentCluster) Map(context.Context) (*shardmap.Map, error) {
	return nil, errors.New("no node answers")
}
func (silentCluster) Conn(string) (grpc.ClientConnInterface, error) { return nil, nil }
