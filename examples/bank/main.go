// Bank is a replicated bank with four branches, each a Raft group: bank DIR ID ADDR1 ADDR2 ADDR3.
// It reads lines such as "2 mint shop 30" (branch, from, to, amount), and prints the new balances.
// Only the account "mint" may have a negative balance.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/rsm"
)

func transfer(s *rsm.State, command []byte) ([]byte, error) {
	var amount uint16
	var from, to string
	if _, err := fmt.Sscan(string(command), &from, &to, &amount); err != nil {
		return nil, err
	}
	add := func(account string, amount int) int {
		value, _ := s.Get(account)
		balance, _ := strconv.Atoi(string(value))
		s.Set(account, []byte(strconv.Itoa(balance+amount)))
		return balance + amount
	}
	fromBalance, toBalance := add(from, -int(amount)), add(to, int(amount))
	if fromBalance < 0 && from != "mint" {
		return nil, fmt.Errorf("%s lacks %d", from, -fromBalance) // The error discards both changes.
	}
	return fmt.Appendf(nil, "%s has %d, %s has %d", from, fromBalance, to, toBalance), nil
}

func main() {
	if len(os.Args) != 6 {
		log.Fatal("usage: bank DIR ID ADDR1 ADDR2 ADDR3")
	}
	self, _ := strconv.Atoi(os.Args[2])
	peers := map[raft.NodeID]string{1: os.Args[3], 2: os.Args[4], 3: os.Args[5]}
	host, err := rsm.Open(rsm.Options{Dir: os.Args[1], Self: raft.NodeID(self), Peers: peers})
	if err != nil {
		log.Fatal(err)
	}
	defer host.Close()
	branches := make(map[string]*rsm.Group)
	for id := raft.GroupID(1); id <= 4; id++ {
		if branches[fmt.Sprint(id)], err = host.Group(id, []raft.NodeID{1, 2, 3}, transfer); err != nil {
			log.Fatal(err)
		}
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if id, command, _ := strings.Cut(lines.Text(), " "); branches[id] == nil {
			fmt.Println("error: want a branch from 1 to 4")
		} else if result, err := branches[id].Propose(context.Background(), []byte(command)); err != nil {
			fmt.Println("error:", err)
		} else {
			fmt.Println(string(result))
		}
	}
}
