//! The MQSC vocabulary: attribute names and value keywords, each listed once. `table` defines where each may
//! be used.

use std::fmt;

macro_rules! words {
    ($(#[$meta:meta])* pub enum $name:ident { $($word:ident)+ }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[allow(missing_docs, reason = "the variants are MQSC keywords, which the tables describe")]
        pub enum $name { $($word),+ }

        impl $name {
            /// All variants, in alphabetical order.
            pub const WORDS: &'static [Self] = &[$(Self::$word),+];

            /// Returns the MQSC spelling.
            pub const fn word(self) -> &'static str {
                match self {
                    $(Self::$word => stringify!($word),)+
                }
            }

            /// Parses an upper-case MQSC spelling.
            pub fn from_word(text: &str) -> Option<Self> {
                match text {
                    $(stringify!($word) => Some(Self::$word),)+
                    _ => None,
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.word())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.word())
            }
        }
    };
}

words! {
    /// An attribute of an object. Variants use the MQSC spelling so that one text search finds every use.
    pub enum Attribute {
        ACCTCONO ACCTINT ACCTMQI ACCTQ ACTIVREC ACTVCONO ACTVTRC ADDRESS ADDRLIST ADOPTCTX AFFINITY ALTDATE ALTTIME
        AMQPKA APPLDESC APPLICID APPLTAG APPLTYPE ASTATE AUTHADD AUTHENMD AUTHLIST AUTHOREV AUTHORMD AUTHRMV BACKLOG
        BASEDNG BASEDNU BATCHES BATCHHB BATCHINT BATCHLIM BATCHSZ BOQNAME BOTHRESH BRIDGE BROWSE BUFSRCVD BUFSSENT
        BYTSRCVD BYTSSENT CAPEXPRY CCSID CERTLABL CERTVPOL CHAD CHADEV CHADEXIT CHANNEL CHCKCLNT CHCKLOCL CHINIT
        CHLAUTH CHLEV CHLTYPE CHSTADA CHSTATI CLASSGRP CLASSUSR CLCHNAME CLNTUSER CLNTWGHT CLROUTE CLUSNL CLUSTER
        CLWLDATA CLWLEXIT CLWLLEN CLWLMRUC CLWLPRTY CLWLRANK CLWLUSEQ CLWLWGHT CMDEV CMDLEVEL CMDSERV COMMANDQ COMMEV
        COMMINFO COMPHDR COMPMSG CONFIGEV CONNAME CONNAUTH CONNOPTS CONNS CONTROL CONVERT CRDATE CRTIME CURDEPTH
        CURLUWID CURMSGS CURRENT CURRLOG CURSEQNO CURSHCNV CUSTOM DEADQ DEFBIND DEFCLXQ DEFPRESP DEFPRTY DEFPSIST
        DEFREADA DEFRECON DEFSOPT DEFTYPE DEFXMITQ DESCR DEST DESTCLAS DESTCORL DESTQMGR DISCINT DISTL DURABLE DURSUB
        ENCODING ENTITY ENTTYPE ENVRDATA EXPIRY EXTCONN EXTURID FAILDLAY FINDGRP GET GROUP GRPADDR GRPFIELD HARDENBO
        HBINT HIQDEPTH HOSTNAME HSTATE IMGINTVL IMGLOGLN IMGRCOVO IMGRCOVQ IMGSCHED INDOUBT INHIBTEV INITKEY INITQ
        INPUT INQUIRE INSTDESC INSTNAME INSTPATH IPADDR IPADDRV IPPROCS JAASCFG JOBNAME KAINT KEYRPWD LDAPPWD LDAPUSER
        LGETDATE LGETTIME LOCALEV LOCLADDR LOGGEREV LOGPATH LONGRTS LONGRTY LONGTMR LPUTDATE LPUTTIME LSTLUWID LSTMSGDA
        LSTMSGTI LSTSEQNO MARKINT MAXDEPTH MAXFSIZE MAXHANDS MAXINST MAXINSTC MAXMSGL MAXPROPL MAXPRTY MAXSHCNV
        MAXUMSGS MCANAME MCAST MCASTAT MCATYPE MCAUSER MCHBINT MCPROP MDURMDL MEDIALOG MNDURMDL MODENAME MONACLS MONCHL
        MONINT MONQ MRDATA MREXIT MRRTY MRTMR MSGAGE MSGDATA MSGDLVSQ MSGEXIT MSGHIST MSGS MSGSIN MSGSOUT NAMCOUNT
        NAMES NESTGRP NETPRTY NLTYPE NPMCLASS NPMSGDLV NPMSPEED NSUBHIST OBJNAME OBJTYPE OCSPURL OPENOPTS OPPROCS
        OUTPUT PARENT PASSWORD PERFMEV PERMSTBY PID PLATFORM PMSGDLV PORT PRINCIPAL PROCESS PROPCTL PROTOCOL PROXYSUB
        PSCLUS PSMODE PSNPMSG PSNPRES PSPROP PSRTYCNT PSSYNCPT PUB PUBACCT PUBAPPID PUBPRTY PUBSCOPE PUT PUTAUT
        QDEPTHHI QDEPTHLO QDPHIEV QDPLOEV QDPMAXEV QMID QMNAME QMURID QSVCIEV QSVCINT QTIME RAPPLTAG RCVDATA RCVEXIT
        READA RECLOG REMOTEEV REPOS REPOSNL REQONLY RESETINT RESETSEQ RETINTVL REVDNS RNAME ROUTEREC RPRODUCT RQMNAME
        RVERSION SAVED SCHINIT SCMDSERV SCOPE SCYDATA SCYEXIT SECCOMM SELECTOR SELTYPE SENDDATA SENDEXIT SEQWRAP
        SERVCOMP SERVTYPE SET SHARE SHARECNV SHORTRTS SHORTRTY SHORTTMR SHORTUSR SSLCAUTH SSLCERTI SSLCIPH SSLCRLNL
        SSLCRYP SSLEV SSLFIPS SSLKEYP SSLKEYR SSLPEER SSLRKEYC STANDBY STARTARG STARTCMD STARTDA STARTTI STATACLS
        STATCHL STATINT STATMQI STATQ STATUS STDERR STDOUT STOPARG STOPCMD STOPREQ STREAMQ STRMQOS STRSTPEV SUB
        SUBLEVEL SUBSCOPE SUBSTATE SUBTYPE SUBUSER SUITEB SYNCPT TARGET TARGTYPE TID TMPMODEL TMPQPRFX TOPICOBJ
        TOPICSTR TPNAME TPROOT TREELIFE TRIGDATA TRIGDPTH TRIGGER TRIGINT TRIGMPRI TRIGTYPE TRPTYPE TYPE UNCOM UOWLOGDA
        UOWLOGTI UOWSTATE UOWSTDA UOWSTTI UPTIME URID URTYPE USAGE USECLTID USEDLQ USERDATA USERID USERLIST USERSRC
        USRFIELD VARUSER VERSION WARN WILDCARD WSCHEMA XMITQ
    }
}

words! {
    /// A keyword that is used as an attribute value.
    pub enum Keyword {
        ACTIVE ADMIN ALL ALLADM ALLAVAIL ALLDUR ALLMQI ALTMCA ALTUSR ANON ANY API ASPARENT ASPUB ASQDEF ASQMGR ASYNC
        AUTHINFO AUTO BESTEF BINDING BLOCK BROWSE CELL CHANNEL CHAR CHG CHINIT CICS CLNTCONN CLR CLUSRCVR CLUSSDR
        CLUSTER COMMAND COMMINFO COMPAT CONNECT CRT CTRL CTRLX CTX DEF DEFAULT DEPTH DIRECT DISABLED DISCARD DLT DOS
        DSP ENABLED ENDBATCH EVERY EXCEPTION EXCL EXTENDED FAST FIFO FIRST FIRSTUSE FIXED FORCE GET GROUP HEARTBEAT
        HIGH HTTP IFPER IMS INACTIVE INHIBITED INITIALIZING INQ IPV4 IPV6 KEEP LISTENER LOCAL LOW LU62 MANAGED MANUAL
        MAP MEDIUM MQGET MQICALL MQPUT MQTTV3 MQTTV311 MSG MSGPROP MULTICAST MUSTDUP MVS NAMELIST NETBIOS NETCONNECT NO
        NOACCESS NODISPLAY NOLIMIT NONE NOPERMIT NORMAL NOTESAGENT NOTFIXED NSK OFF OK ON ONLY ONLYMCA OPEN OPTIONAL OS
        OS2 OS400 PAM PASSALL PASSID PASSTHRU PAUSED PERMDYN PERMIT PREDEFINED PREFERRED PREPARED PRINCIPAL PRIORITY
        PROCESS PROVIDED PROXY PUB PUT QMGR QUEUE QUIESCING RCVR RECEIVE REPLY REQDADM REQUESTING REQUIRED RESUME
        RESYNCH RETRYING REVERSED RFC5280 RFH2 RLE RQMNAME RQSTR RUNNING S390 SAFE SCTQ SDR SEARCHGRP SEARCHUSR SEND
        SERVER SERVICE SET SETALL SETID SHARED SPX SRCHGRPSN STANDARD STARTED STARTING STARTONLY STARTWAIT STOPPED
        STOPPING SUB SUSPENDED SUSPTEMP SVR SVRCONN SYNC SYSTEM SYSTEMEXT TCP TEMPDYN THREAD TOPIC TOPICHOST UNIX
        UNLIMITED UNRESOLVED USER V6COMPAT WINDOWS WINDOWSNT XA XMITQ YES ZLIBFAST ZLIBHIGH
    }
}

/// An attribute that has no [`Attribute`] variant of its own, because that enum is exhaustive and part of the
/// released API.
///
/// It is stored under a variant that its object kinds do not otherwise use. Stored definitions contain that
/// variant, so the mapping must never change.
pub(crate) type ExtraAttribute = (&'static str, Attribute);

macro_rules! added {
    ($($word:ident = $variant:ident;)+) => {
        $(pub(crate) const $word: ExtraAttribute = (stringify!($word), Attribute::$variant);)+
        const EXTRA_ATTRIBUTES: &[ExtraAttribute] = &[$($word),+];
    };
}

added! {
    ADAPTER = MCHBINT;
    ARCHSZ = PMSGDLV;
    AUTHEVSC = SUBSCOPE;
    COMMANDS = MSGHIST;
    CURFSIZE = PUBPRTY;
    CURMAXFS = PUBSCOPE;
    LOCLNAME = GRPADDR;
    MEDIASZ = NPMSGDLV;
    NTBNAMES = NSUBHIST;
    OTELPCTL = MCPROP;
    OTELTRAC = MCAST;
    RECSZ = PROXYSUB;
    REUSESZ = DURSUB;
    SESSIONS = MONINT;
    SOCKET = SUBLEVEL;
}

/// Returns `true` if `word` is the keyword of an [`ExtraAttribute`].
pub(crate) fn is_extra_attribute(word: &str) -> bool {
    EXTRA_ATTRIBUTES.iter().any(|(added, _)| *added == word)
}

/// Alternative spellings of attributes.
const SYNONYMS: &[(&str, Attribute)] = &[("TARGQ", Attribute::TARGET)];

impl Attribute {
    /// Looks up the attribute that an upper-case word names. The `bool` is `false` for a negated form such as
    /// NOSHARE.
    ///
    /// The attribute's row determines whether negation is allowed.
    pub(crate) fn lookup(word: &str) -> Option<(Self, bool)> {
        let other = || {
            SYNONYMS
                .iter()
                .chain(EXTRA_ATTRIBUTES)
                .find(|(other, _)| *other == word)
                .map(|(_, attribute)| *attribute)
        };
        if let Some(attribute) = Self::from_word(word).or_else(other) {
            return Some((attribute, true));
        }
        word.strip_prefix("NO").and_then(Self::from_word).map(|attribute| (attribute, false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_sorted() {
        assert!(Attribute::WORDS.is_sorted_by_key(|attribute| attribute.word()));
        assert!(Keyword::WORDS.is_sorted_by_key(|keyword| keyword.word()));
    }

    #[test]
    fn lookup_accepts_synonyms_and_negation() {
        let check = |word: &str, expected| assert_eq!(Attribute::lookup(word), expected, "{word}");
        check("MAXDEPTH", Some((Attribute::MAXDEPTH, true)));
        check("TARGQ", Some((Attribute::TARGET, true)));
        check("NOSHARE", Some((Attribute::SHARE, false)));
        check("NPMCLASS", Some((Attribute::NPMCLASS, true)));
        check("NOTHING", None);
        check("", None);
    }
}
