memory: 128
port: 80
