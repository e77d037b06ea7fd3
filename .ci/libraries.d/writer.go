// For each line of input, writes it to keys in many slots, and prints "ok" or the error.
// Usage: writer MODE ADDRESS...
package main

import (
	"bufio"
	"fmt"
	"os"

	"gopkg.in/redis.v5"
)

const keys = 30

func main() {
	mode, addresses := os.Args[1], os.Args[2:]
	var client redis.Cmdable
	if mode == "sentinel" {
		client = redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: addresses})
	} else {
		client = redis.NewClusterClient(&redis.ClusterOptions{Addrs: addresses})
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var err error
		for number := 0; number < keys && err == nil; number++ {
			err = client.Set(fmt.Sprintf("go-redis %s %d", mode, number), lines.Text(), 0).Err()
		}
		if err == nil {
			fmt.Println("ok")
		} else {
			fmt.Printf("%q\n", err)
		}
	}
}
