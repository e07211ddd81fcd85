//go:build !present

package main

import "github.com/flotilla-kv/flotilla/client"

func reverseOption() client.ScanOption { panic("only the current client is asked to scan backwards") }
