//! A recursive-descent parser for selectors. It refuses operands whose type can never fit, such as `'a' + 1`.

use std::collections::BTreeSet;

use super::evaluate::Value;
use super::fields::Field;
use super::like::Pattern;
use super::token::{Token, tokens};
use super::{DEPTH_MAX, SelectorError};

#[derive(Debug, Clone)]
pub(super) enum Expr {
    Literal(Value),
    Field(Field),
    Not(Box<Expr>),
    /// Chains of AND and OR are flat, so that a long chain does not count towards the depth limit.
    And(Vec<Expr>),
    Or(Vec<Expr>),
    Compare(Comparison, Box<[Expr; 2]>),
    /// The operands are the value, the lower bound and the upper bound. NOT BETWEEN is not the negation of
    /// BETWEEN if their types differ.
    Between {
        negated: bool,
        operands: Box<[Expr; 3]>,
    },
    /// IN and LIKE are false for a value that is not a string, whether or not they are negated.
    In {
        negated: bool,
        field: Field,
        list: BTreeSet<String>,
    },
    Like {
        negated: bool,
        field: Field,
        pattern: Pattern,
    },
    IsNull(Field),
    /// The first operand, then each operator with its right operand.
    Arithmetic(Box<Expr>, Vec<(Operator, Expr)>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Operator {
    Add,
    Subtract,
    Multiply,
    Divide,
}

const COMPARISONS: [(&str, Comparison); 6] = [
    ("=", Comparison::Equal),
    ("<>", Comparison::NotEqual),
    ("<", Comparison::Less),
    ("<=", Comparison::LessOrEqual),
    (">", Comparison::Greater),
    (">=", Comparison::GreaterOrEqual),
];

/// The type of an expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Type {
    Boolean,
    Number,
    Text,
}

type ParseResult = Result<Expr, SelectorError>;

/// Parses a whole selector.
pub(super) fn condition(text: &str) -> ParseResult {
    let mut parser = Parser { tokens: tokens(text)?, at: 0, end: text.len(), depth: 0 };
    if parser.tokens.is_empty() {
        return Ok(Expr::Literal(Value::Bool(true)));
    }
    let condition = parser.or()?;
    if parser.peek().is_some() {
        return Err(parser.syntax_error("AND, OR or the end"));
    }
    parser.boolean(0, condition)
}

struct Parser<'a> {
    tokens: Vec<(usize, Token<'a>)>,
    at: usize,
    /// The length of the text.
    end: usize,
    depth: usize,
}

impl<'a> Parser<'a> {
    fn or(&mut self) -> ParseResult {
        self.chain("OR", Self::and, Expr::Or)
    }

    fn and(&mut self) -> ParseResult {
        self.chain("AND", Self::not, Expr::And)
    }

    fn chain(
        &mut self,
        word: &'static str,
        term: fn(&mut Self) -> ParseResult,
        join: fn(Vec<Expr>) -> Expr,
    ) -> ParseResult {
        let (start, first) = (self.at, term(self)?);
        if self.peek() != Some(&Token::Symbol(word)) {
            return Ok(first);
        }
        let mut terms = vec![self.boolean(start, first)?];
        while self.take(word) {
            let (start, next) = (self.at, term(self)?);
            terms.push(self.boolean(start, next)?);
        }
        Ok(join(terms))
    }

    fn not(&mut self) -> ParseResult {
        if !self.take("NOT") {
            return self.predicate();
        }
        let (start, operand) = (self.at, self.parse_nested(Self::not)?);
        Ok(Expr::Not(Box::new(self.boolean(start, operand)?)))
    }

    fn predicate(&mut self) -> ParseResult {
        let (start, left) = (self.at, self.sum()?);
        if let Some(comparison) = self.take_one_of(&COMPARISONS) {
            let sides = match comparison {
                Comparison::Equal | Comparison::NotEqual => {
                    let right = self.comparable(&left)?;
                    [left.normalized_for(&right), right.normalized_for(&left)]
                }
                _ => [self.numeric(start, left)?, self.operand(Self::sum)?],
            };
            return Ok(Expr::Compare(comparison, Box::new(sides)));
        }
        let is = self.take("IS");
        let negated = self.take("NOT");
        Ok(if is {
            self.require("NULL")?;
            let is_null = Expr::IsNull(self.field(start, left)?);
            if negated { Expr::Not(Box::new(is_null)) } else { is_null }
        } else if self.take("BETWEEN") {
            let (value, low) = (self.numeric(start, left)?, self.operand(Self::sum)?);
            self.require("AND")?;
            Expr::Between { negated, operands: Box::new([value, low, self.operand(Self::sum)?]) }
        } else if self.take("IN") {
            let field = self.field(start, left)?;
            let list = self.list()?.into_iter().map(|text| field.canonical(text)).collect();
            Expr::In { negated, field, list }
        } else if self.take("LIKE") {
            Expr::Like { negated, field: self.field(start, left)?, pattern: self.pattern()? }
        } else if negated {
            return Err(self.syntax_error("BETWEEN, IN or LIKE"));
        } else {
            left
        })
    }

    fn list(&mut self) -> Result<Vec<String>, SelectorError> {
        self.require("(")?;
        let mut list = vec![self.string()?];
        while self.take(",") {
            list.push(self.string()?);
        }
        self.require(")")?;
        Ok(list)
    }

    fn pattern(&mut self) -> Result<Pattern, SelectorError> {
        let (start, text) = (self.at, self.string()?);
        let mut escape = None;
        if self.take("ESCAPE") {
            let [single] = self.string()?.chars().collect::<Vec<_>>()[..] else {
                return Err(self.syntax_error_at(self.at - 1, "one escape character"));
            };
            escape = Some(single);
        }
        Pattern::new(&text, escape, self.token_offset(start))
    }

    fn sum(&mut self) -> ParseResult {
        self.arithmetic(&[("+", Operator::Add), ("-", Operator::Subtract)], Self::product)
    }

    fn product(&mut self) -> ParseResult {
        self.arithmetic(&[("*", Operator::Multiply), ("/", Operator::Divide)], Self::parse_unary)
    }

    fn arithmetic(
        &mut self,
        operators: &[(&'static str, Operator)],
        term: fn(&mut Self) -> ParseResult,
    ) -> ParseResult {
        let (start, first) = (self.at, term(self)?);
        let mut rest = Vec::new();
        while let Some(operator) = self.take_one_of(operators) {
            rest.push((operator, self.operand(term)?));
        }
        if rest.is_empty() {
            Ok(first)
        } else {
            Ok(Expr::Arithmetic(Box::new(self.numeric(start, first)?), rest))
        }
    }

    fn parse_unary(&mut self) -> ParseResult {
        let Some(sign) = self.take_one_of(&[("+", 1), ("-", -1)]) else { return self.primary() };
        if sign < 0 && self.peek() == Some(&Token::Integer(i64::MIN.unsigned_abs())) {
            self.at += 1;
            return Ok(Expr::Literal(Value::Integer(i64::MIN)));
        }
        let operand = self.parse_nested(|parser| parser.operand(Self::parse_unary))?;
        Ok(Expr::Arithmetic(
            Box::new(Expr::Literal(Value::Integer(sign))),
            vec![(Operator::Multiply, operand)],
        ))
    }

    fn primary(&mut self) -> ParseResult {
        if self.take("(") {
            let inner = self.parse_nested(Self::or)?;
            self.require(")")?;
            return Ok(inner);
        }
        let primary = match self.peek() {
            Some(Token::Symbol(word @ ("TRUE" | "FALSE"))) => Expr::Literal(Value::Bool(*word == "TRUE")),
            Some(Token::Text(text)) => Expr::Literal(Value::Text(text.clone())),
            Some(Token::Float(number)) => Expr::Literal(Value::Float(*number)),
            Some(Token::Integer(number)) => Expr::Literal(Value::Integer(
                i64::try_from(*number).map_err(|_| self.syntax_error("a number in the range of a long"))?,
            )),
            Some(Token::Name(name)) => Expr::Field(
                Field::from_name(name)
                    .ok_or_else(|| self.syntax_error("a property or a supported header"))?,
            ),
            _ => return Err(self.syntax_error("a name or a literal")),
        };
        self.at += 1;
        Ok(primary)
    }

    fn parse_nested(&mut self, parse: impl FnOnce(&mut Self) -> ParseResult) -> ParseResult {
        if self.depth == DEPTH_MAX {
            return Err(SelectorError::TooDeep);
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    /// Parses a numeric operand.
    fn operand(&mut self, parse: fn(&mut Self) -> ParseResult) -> ParseResult {
        let (start, operand) = (self.at, parse(self)?);
        self.numeric(start, operand)
    }

    /// Parses the right side of an equality, which must be comparable with its left side.
    fn comparable(&mut self, left: &Expr) -> ParseResult {
        let (start, right) = (self.at, self.sum()?);
        match left.static_type() {
            Some(expected) => self.check_type(start, right, expected),
            None => Ok(right),
        }
    }

    fn numeric(&self, start: usize, expr: Expr) -> ParseResult {
        self.check_type(start, expr, Type::Number)
    }

    fn boolean(&self, start: usize, expr: Expr) -> ParseResult {
        self.check_type(start, expr, Type::Boolean)
    }

    fn check_type(&self, start: usize, expr: Expr, expected: Type) -> ParseResult {
        if expr.static_type().is_none_or(|found| found == expected) {
            return Ok(expr);
        }
        let expected = match expected {
            Type::Boolean => "a condition",
            Type::Number => "a number",
            Type::Text => "a string",
        };
        Err(self.syntax_error_at(start, expected))
    }

    fn field(&self, start: usize, expr: Expr) -> Result<Field, SelectorError> {
        if let Expr::Field(field) = expr { Ok(field) } else { Err(self.syntax_error_at(start, "a name")) }
    }

    fn string(&mut self) -> Result<String, SelectorError> {
        let Some(Token::Text(text)) = self.peek().cloned() else { return Err(self.syntax_error("a string")) };
        self.at += 1;
        Ok(text)
    }

    fn peek(&self) -> Option<&Token<'a>> {
        self.tokens.get(self.at).map(|(_, token)| token)
    }

    fn take(&mut self, symbol: &'static str) -> bool {
        let found = self.peek() == Some(&Token::Symbol(symbol));
        self.at += usize::from(found);
        found
    }

    fn take_one_of<T: Copy>(&mut self, choices: &[(&'static str, T)]) -> Option<T> {
        choices.iter().find(|(symbol, _)| self.take(symbol)).map(|(_, choice)| *choice)
    }

    fn require(&mut self, symbol: &'static str) -> Result<(), SelectorError> {
        if self.take(symbol) { Ok(()) } else { Err(self.syntax_error(symbol)) }
    }

    fn syntax_error(&self, expected: &'static str) -> SelectorError {
        self.syntax_error_at(self.at, expected)
    }

    fn syntax_error_at(&self, token: usize, expected: &'static str) -> SelectorError {
        SelectorError::Syntax { offset: self.token_offset(token), expected }
    }

    fn token_offset(&self, token: usize) -> usize {
        self.tokens.get(token).map_or(self.end, |(offset, _)| *offset)
    }
}

impl Expr {
    /// Returns the type, or `None` if it depends on the message.
    fn static_type(&self) -> Option<Type> {
        match self {
            Self::Field(_) => None,
            Self::Arithmetic(..) | Self::Literal(Value::Integer(_) | Value::Float(_)) => Some(Type::Number),
            Self::Literal(Value::Text(_)) => Some(Type::Text),
            _ => Some(Type::Boolean),
        }
    }

    /// Returns this side of an equality, normalized to the format of the field on the other side.
    fn normalized_for(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Literal(Value::Text(text)), Self::Field(field)) => {
                Self::Literal(Value::Text(field.canonical(text.clone())))
            }
            _ => self.clone(),
        }
    }
}
