<?xml version="1.0" encoding="UTF-8"?>
<!-- The class path of the JMS benchmark's peer. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>bench</groupId>
  <artifactId>artemis</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.activemq</groupId>
      <artifactId>artemis-jakarta-server</artifactId>
      <version>2.40.0</version>
    </dependency>
  </dependencies>
</project>
