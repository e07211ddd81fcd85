//go:build present

package main

import "github.com/flotilla-kv/flotilla/client"

func reverseOption() client.ScanOption { return client.Reverse() }
