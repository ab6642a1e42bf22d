// go-redis 5, the version that Debian has. It listens to +switch-master.
package main

import (
	"fmt"
	"os"
	"strings"
	"time"

	redis "gopkg.in/redis.v5"
)

func seconds(variable string) time.Duration {
	duration, err := time.ParseDuration(os.Getenv(variable) + "s")
	if err != nil {
		panic(err)
	}
	return duration
}

func main() {
	timeout := seconds("TIMEOUT")
	options := redis.FailoverOptions{MasterName: "mymaster", DialTimeout: timeout, ReadTimeout: timeout}
	for _, port := range strings.Fields(os.Getenv("SENTINEL_PORTS")) {
		options.SentinelAddrs = append(options.SentinelAddrs, "127.0.0.1:"+port)
	}
	client := redis.NewFailoverClient(&options)
	for number := 1; ; number++ {
		if err := client.RPush(os.Getenv("KEY"), number).Err(); err != nil {
			fmt.Println("error", number, err)
		} else {
			fmt.Println("ok", number)
		}
		time.Sleep(seconds("PAUSE"))
	}
}
